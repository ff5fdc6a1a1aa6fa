"""Advice about settings and schedules."""

from tests.migrate.advice.project_tools import TOOLS
from tests.migrate.advice.sample import Sample


def removing(*settings):
    return {f"app.conf.{each} =": f"# {each} =" for each in settings}


SAMPLES = [
    Sample(
        "reading_settings",
        [
            "keep the value in a variable of your own",
            "set app.conf.timezone instead",
            "set timezone to name it",
            "use dict(conf)",
        ],
        """
        import early

        def observe():
            prefetch = app.conf.worker_prefetch_multiplier
            return [prefetch, str(app.timezone), app.conf.table()["enable_utc"], early.EAGER]
        """,
        {
            "app.conf.worker_prefetch_multiplier": "4",
            "from celery import current_app\nEAGER = current_": "from main import app\nEAGER = ",
            "app.timezone =": "app.conf.timezone =",
            "app.conf.table()": "dict(app.conf)",
        },
        [4, "Asia/Tokyo", False, True],
        settings="from zones import ZONE\napp.timezone = ZONE\napp.conf.enable_utc = False\n",
        more={
            "zones.py": 'ZONE = "Asia/Tokyo"\n',
            "early.py": "from celery import current_app\n"
            "EAGER = current_app.conf.task_always_eager\n",
        },
    ),
    Sample(
        "settings_that_become_task_options",
        [
            "set these options on each task instead; a converted task has timeout= for",
            'set rate_limit= on each task instead, with rate_scope="worker" on a converted one',
            'set rate_limit= on the task, with rate_scope="worker" if it is converted',
            'remove it, and give ack="on_receipt" to tasks that must not run twice',
            "remove it, and give retry=taskmq.Retry(max_attempts=N) to converted tasks "
            "that need it",
            "set compression= on each task",
            "set compression on the task instead",
            "pass priority= where a task submits a job",
            "switch to json, also in accept_content, and pass objects as ids or dicts. Dates, "
            "decimals, UUIDs and bytes keep their types",
        ],
        """
        import datetime, decimal, fractions, threading, uuid
        import taskmq, tools
        RUNS = []

        @app.task(name="slow")
        def slow():
            threading.Event().wait()

        @app.task(name="once")
        def once(*values):
            flaky.delay()
            return [type(each).__name__ for each in values]

        @app.task(name="flaky")
        def flaky():
            RUNS.append(1)
            assert len(RUNS) > 1
            tools.tell("runs", len(RUNS))

        def observe():
            app.control.rate_limit("once", "50/s")
            values = [datetime.date.today(), decimal.Decimal(1), uuid.uuid4(), b"\\xff"]
            kinds = once.delay(*values, fractions.Fraction(1)).get(timeout=40)
            runs = tools.heard("runs")
            error = slow.delay().get(timeout=40, propagate=False)
            return [kinds, runs, "SoftTimeLimit" in repr(error)]
        """,
        {
            **removing("task_annotations", "task_default_rate_limit", "task_acks_late"),
            **removing("task_acks_on_failure_or_timeout", "task_inherit_parent_priority"),
            **removing("task_compression", "task_routes"),
            'app.control.rate_limit("once", "50/s")': "",
            'name="slow"': 'name="slow", timeout=0.5, hard_timeout=60',
            'name="once"': 'name="once", rate_limit="50/s", rate_scope="worker", ack="on_receipt"',
            'name="flaky"': 'name="flaky", compression="zlib", retry=taskmq.Retry(max_attempts=2)',
            "flaky.delay()": "flaky.apply_async(priority=3)",
            '"pickle"': '"json"',
            "fractions.Fraction(1)": '{"numerator": 1}',
        },
        [["date", "Decimal", "UUID", "bytes", "dict"], 2, True],
        settings="""
        app.conf.task_annotations = {"slow": {"soft_time_limit": 0.5, "time_limit": 60}}
        app.conf.task_default_rate_limit = "50/s"
        app.conf.task_acks_late = False
        app.conf.task_acks_on_failure_or_timeout = False
        app.conf.task_inherit_parent_priority = True
        app.conf.task_compression = "zlib"
        app.conf.task_routes = {"flaky": {"queue": "celery", "compression": "zlib"}}
        app.conf.task_serializer = "pickle"
        app.conf.accept_content = ["pickle"]
        """,
        more=TOOLS | {"Procfile": "worker: celery -A main worker -c 1 -l info\n"},
        worker=True,
    ),
    Sample(
        "settings_of_the_worker",
        [
            "give each worker a queue of its own with -Q",
            "add the route's queue",
            "make it the scheme of broker_url",
            "remove it, and any rate_limit= of the tasks",
            "restrict access to the store instead",
            "use --autoscale",
            'write "prefork", "threads" or "solo", or choose the pool with -P',
            "set taskmq_shutdown_timeout to limit a shutdown",
            "configure logging in a handler of setup_logging",
        ],
        """
        import logging

        @app.task(rate_limit="1/h")
        def log_format():
            return logging.getLogger().handlers[0].format(logging.makeLogRecord({"msg": "hi"}))

        def observe():
            return [log_format.delay().get(timeout=40) for _ in range(2)]
        """,
        {
            **removing("worker_direct", "worker_disable_rate_limits", "security_key"),
            **removing("worker_autoscaler", "broker_transport"),
            "-P solo": "-Q first --autoscale 2,1",
            '"routing_key"': '"queue": "first", "routing_key"',
            'rate_limit="1/h", rate_scope="worker"': "",
            '"pools:Own"': '"prefork"',
            "timeout = 30": "timeout = 30\napp.conf.taskmq_shutdown_timeout = 30",
            'app.conf.worker_log_format = "> %(message)s"': "import logging\n"
            "from celery.signals import setup_logging\n@setup_logging.connect\ndef logs(**_):\n"
            '    logging.basicConfig(level="INFO", format="> %(message)s")',
        },
        ["> hi", "> hi"],
        settings="""
        app.conf.worker_direct = True
        app.conf.worker_disable_rate_limits = True
        app.conf.security_key = "worker.key"
        app.conf.worker_autoscaler = "pools:Scaler"
        app.conf.worker_pool = "pools:Own"
        app.conf.broker_transport = "transports:Redis"
        app.conf.task_routes = {"jobs.*": {"routing_key": "first"}}
        app.conf.worker_soft_shutdown_timeout = 30
        app.conf.worker_log_format = "> %(message)s"
        """,
        worker=True,
    ),
    Sample(
        "schedules",
        [
            "remove it; a missed run is then made up for once",
            "remove this, and use beat_schedule",
            "move the entries to beat_schedule, and remove it",
            "define the schedules in beat_schedule",
            "add the option queue",
            "has no option shadow; remove it",
            "give schedule(...) only its interval, or use a crontab",
            "give the crontab only its five fields",
            "no relative intervals; use a crontab",
            "pass one task, with args= and kwargs=; for a canvas, schedule a task that starts it",
        ],
        """
        import tools

        @app.task
        def note(name):
            tools.tell(name)

        app.add_periodic_task(0.3, echo.s("c") | note.s())

        def observe():
            crons = [str(app.conf.beat_schedule[n]["schedule"]) for n in ("hourly", "nightly")]
            return [*map(tools.heard, "abc"), "0 * * * *" in crons[0], "0 3 * * *" in crons[1]]
        """,
        {
            **removing("beat_cron_starting_deadline", "beat_scheduler"),
            "from celery.beat import Scheduler": "",
            "class Own(Scheduler): ...": "",
            " --scheduler main:Own": "",
            '"routing_key"': '"queue": "celery", "routing_key"',
            '"shadow": "other"': "",
            ", relative=True": "",
            ", nowfun=None": "",
            '3600, "relative": True': "crontab(minute=0)",
            'app.add_periodic_task(0.3, echo.s("c") | note.s())': "@app.task\ndef both(name):\n"
            "    (echo.s(name) | note.s()).delay()\n\n"
            'app.add_periodic_task(0.3, both, args=("c",))',
        },
        [True] * 5,
        settings="""
        from celery.beat import Scheduler
        from celery.schedules import crontab, schedule

        class Own(Scheduler): ...

        app.conf.beat_cron_starting_deadline = 60
        app.conf.beat_scheduler = "main:Own"
        app.conf.beat_schedule = {
            "a": {
                "task": "jobs.note",
                "args": ["a"],
                "schedule": schedule(0.3, relative=True),
                "options": {"routing_key": "celery"},
            },
            "b": {
                "task": "jobs.note",
                "args": ["b"],
                "schedule": next(iter([schedule(0.3)])),
                "options": {"shadow": "other"},
            },
            "hourly": {"task": "jobs.echo", "schedule": 3600, "relative": True},
            "nightly": {"task": "jobs.echo", "schedule": crontab(0, 3, nowfun=None)},
        }
        """,
        more=TOOLS
        | {"Procfile": "worker: celery -A main worker -B -P solo -l info --scheduler main:Own\n"},
        worker=True,
    ),
    Sample(
        "redbeat",
        ["add such entries to beat_schedule. After the last step, require redis in its place"],
        """
        import tools

        @app.task
        def note():
            tools.tell("ran")

        def observe():
            return tools.heard("ran")
        """,
        {"celery-redbeat\n": "redis\n", "= {}": '= {"a": {"task": "jobs.note", "schedule": 0.3}}'},
        True,
        settings="app.conf.beat_schedule = {}\n",
        more=TOOLS
        | {
            "requirements.txt": "celery-redbeat\n",
            "Procfile": "worker: celery -A main worker -B -P solo -l info\n",
        },
        worker=True,
        after_last_step=True,
    ),
]
