"""Advice about Celery's pytest fixtures."""

from tests.migrate.advice.sample import Sample

SAMPLES = [
    Sample(
        "fixtures_of_celery",
        ["this fixture needs a Celery app; use the project's app, with task_always_eager"],
        """
        import glob, runpy

        def observe():
            return runpy.run_path(*glob.glob("test_*"))["test_echo"]()
        """,
        {"from celery.contrib.testing import worker": "", "(celery_worker):": "():"},
        7,
        more={
            "test_jobs.py": """
            from celery.contrib.testing import worker
            from jobs import echo

            def test_echo(celery_worker):
                return echo.delay(7).get()
            """,
        },
    ),
]
