from flask import Blueprint, request

from celery.result import AsyncResult

from . import reports, tasks

pages = Blueprint("pages", __name__)


@pages.post("/greet")
def greet():
    return {"id": tasks.greet.delay(request.json["name"]).id}


@pages.post("/count")
def count():
    return {"id": reports.count.apply_async(args=[request.json], countdown=0.1).id}


@pages.get("/jobs/<job>")
def status(job):
    result = AsyncResult(job)
    if not result.ready():
        return {"done": False}
    return {"done": True, "value": result.get()}
