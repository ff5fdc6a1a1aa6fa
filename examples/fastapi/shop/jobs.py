from taskmq import App, Config, Retry

from .settings import DATABASE_URL

RETRY = Retry(max_attempts=5)

# Jobs are stored in the shop's database, so a step's record commits with the step's rows.
queue = App(Config.from_env(transport=DATABASE_URL, pool="asyncio"))
