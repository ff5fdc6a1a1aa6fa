"""Advice about tests that the last step would break."""

from tests.migrate.advice.sample import Sample

RUN_TEST = """
        import runpy

        def observe():
            return runpy.run_path("./test_jobs.py")["test_all"]()
"""

SAMPLES = [
    Sample(
        "patches_of_canvases",
        ["check its effects", "check the effects instead", "patch the task's apply_async"],
        f"""
        from celery import chain
        SEEN = []

        @app.task
        def note(value):
            SEEN.append(value)

        def send():
            chain(echo.si(1), note.s()).delay()
        {RUN_TEST}""",
        {
            'with patch("jobs.chain"), patch("jobs.echo.si"):': "if True:",
            '"jobs.app.send_task"': '"jobs.print", create=True',
        },
        [1],
        more={
            "test_jobs.py": """
            from unittest.mock import patch

            import jobs

            def test_all():
                with patch("jobs.chain"), patch("jobs.echo.si"):
                    jobs.send()
                with patch("jobs.app.send_task"):
                    return jobs.SEEN
            """,
        },
    ),
    Sample(
        "retries_and_hooks_in_a_test",
        ["call the task directly, and expect its error", "let the task fail or succeed instead"],
        f"""
        from celery import Task

        class Base(Task):
            def on_failure(self, exc, task_id, args, kwargs, einfo): ...

        @app.task(autoretry_for=(KeyError,), base=Base)
        def broken():
            raise KeyError
        {RUN_TEST}""",
        {
            "from celery.exceptions import Retry": "",
            "suppress(Retry)": "suppress(KeyError)",
            "broken.delay().get()": "broken()",
            'broken.on_failure(OSError(), "7", (), {}, None)': "broken.apply(retries=3)",
        },
        "done",
        more={
            "test_jobs.py": """
            from contextlib import suppress

            from celery.exceptions import Retry
            from jobs import broken

            def test_all():
                with suppress(Retry):
                    broken.delay().get()
                broken.on_failure(OSError(), "7", (), {}, None)
                return "done"
            """,
        },
    ),
]
