from fastapi import FastAPI
from routes import router
from worker import square

from celery.result import AsyncResult

api = FastAPI()
api.include_router(router)


@api.post("/square/{number}")
def start(number: int):
    return {"id": square.delay(number).id}


@api.get("/jobs/{job}")
def status(job: str):
    result = AsyncResult(job)
    if not result.ready():
        return {"done": False}
    return {"done": True, "value": result.get()}
