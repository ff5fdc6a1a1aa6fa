"""Advice about tests, which the last step leaves as work to do."""

from tests.migrate.advice.sample import Sample

SAMPLES = [
    Sample(
        "patches_of_canvases",
        ["adapt this mock if it is part of one"],
        """
        import runpy

        @app.task
        def add(one, other):
            return one + other

        def send():
            (echo.si(1) | add.s(2)).delay()

        def observe():
            return runpy.run_path("./test_jobs.py")["test_all"]()
        """,
        {"echo.si": "echo.call", "add.s": "add.partial"},
        [[1], [2]],
        after_last_step=True,
        more={
            "test_jobs.py": """
            from unittest.mock import patch

            import jobs

            def test_all():
                with patch("jobs.echo.si", wraps=jobs.echo.si) as first:
                    jobs.send()
                with patch("jobs.add.s", wraps=jobs.add.s) as second:
                    jobs.send()
                return [first.call_args.args, second.call_args.args]
            """,
        },
    ),
    Sample(
        "retries_in_a_test",
        [
            "expect its last error instead of Retry",
        ],
        """
        import runpy

        @app.task(autoretry_for=(KeyError,))
        def broken():
            raise KeyError

        def observe():
            return runpy.run_path("./test_jobs.py")["test_all"]()
        """,
        {
            "from celery.exceptions import Retry": "",
            "suppress(Retry)": "suppress(KeyError)",
        },
        "done",
        after_last_step=True,
        more={
            "test_jobs.py": """
            from contextlib import suppress

            from celery.exceptions import Retry
            from jobs import broken

            def test_all():
                with suppress(Retry):
                    broken.delay().get()
                return "done"
            """,
        },
    ),
    Sample(
        "calls_in_a_test",
        ["one job for each value; then run apply again"],
        """
        import runpy

        def observe():
            return runpy.run_path("./test_jobs.py")["test_all"]()
        """,
        {
            "from jobs import echo": "from celery import group\nfrom jobs import echo",
            "echo.map([2])": "group(echo.s(value) for value in [2])",
        },
        [2],
        after_last_step=True,
        more={
            "test_jobs.py": """
            from jobs import echo

            def test_all():
                return echo.map([2]).delay().get()
            """,
        },
    ),
]
