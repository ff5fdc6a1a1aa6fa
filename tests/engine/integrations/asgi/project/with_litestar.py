import jobs
from litestar import Litestar

from taskmq.integrations.litestar import QueuePlugin

jobs.declare()
web = Litestar(
    dependencies={"file": jobs.provide_file, "session": jobs.provide_session},
    lifespan=[jobs.lifespan],
    plugins=[QueuePlugin(jobs.app)],
)
app = jobs.app
