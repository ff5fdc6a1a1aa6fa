"""The dashboard's search reaches the store behind a Celery app's Redis transport."""

from celery import Celery
from celery._bridge.engine import engine_for
from taskmq.transport.scans import JobScan, scan_of


def test_stored_jobs_are_listed_newest_first(redis_url):
    with Celery(broker=f"{redis_url}?namespace=taskmq") as producer:
        ids = [producer.send_task("report").id for _ in range(3)]
    with Celery(broker=redis_url) as app:
        page = scan_of(engine_for(app).transport, JobScan())
    assert [job.id for job in page.jobs] == ids[::-1]
