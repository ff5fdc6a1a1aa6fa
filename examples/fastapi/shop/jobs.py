from taskmq import App, Config, Retry

from .settings import DATABASE_URL

# Enough attempts to outlast a restart of the database.
RETRY = Retry(max_attempts=10)

# Jobs are stored in the shop's database, so a step's record commits with the step's rows.
queue = App(Config.from_env(transport=DATABASE_URL))
