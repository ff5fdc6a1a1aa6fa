from fastapi import APIRouter
from worker import celery

router = APIRouter()


@router.post("/count")
def start_count(words: list[str]):
    job = celery.send_task("reports.count", args=[words])
    return {"id": job.id}
