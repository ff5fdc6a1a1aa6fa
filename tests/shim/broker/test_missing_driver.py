"""A Celery worker whose broker's driver is not installed."""

import pytest

pytestmark = pytest.mark.real_start


def test_a_worker_without_redis_py_says_what_to_install(program, redis_url):
    program.write(f"""
        import sys
        sys.modules["redis"] = None
        from celery import Celery
        app = Celery("proj", broker={redis_url!r})
    """)
    worker = program.worker(CELERY_BROKER_URL=redis_url)
    worker.wait_for("pip install.*redis")
    assert worker.exit_code() != 0
