import jobs
from fastapi import Depends, FastAPI

from taskmq.integrations.fastapi import setup_taskmq

jobs.declare(Depends(jobs.provide_file), Depends(jobs.provide_session))
api = FastAPI(lifespan=jobs.lifespan)
app = jobs.app
setup_taskmq(api, app)
