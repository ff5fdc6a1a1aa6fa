"""Advice about the options of a task."""

from tests.migrate.advice.sample import Sample

SAMPLES = [
    Sample(
        "refused_options",
        [
            'write a whole number per s, m or h, such as "30/m"',
            'write "zlib", "gzip", "bzip2" or "lzma"',
            "native tasks have no routing keys; use queue=",
            "a native task would not; remove it",
            "pass values that JSON keeps, and remove it",
            "remove it, or write a computed value as a literal",
        ],
        """
        LATE = True

        @app.task(rate_limit="9/second", compression="brotli", routing_key="mail")
        def one():
            return 1

        @app.task(timeout=5, acks_late=LATE, serializer="pickle")
        def two():
            return 2

        def observe():
            return [one.delay().get(), two.delay().get()]
        """,
        {
            '"9/second"': '"9/s"',
            '"brotli"': '"zlib"',
            '"routing_key"': '"queue"',
            '"pickle"': '"json"',
            '"timeout": 5, "acks_late": LATE': '"acks_late": True',
        },
        [1, 2],
    ),
    Sample(
        "options_from_settings",
        [
            (
                'write each option out, as in {"queue": OPTIONS["queue"]}, or unpack a '
                "dict that is written out in this file"
            )
        ],
        """
        import site_options as settings

        @app.task(bind=True, **settings.RETRY)
        def again(self):
            if self.request.retries < 5:
                raise KeyError
            return self.request.retries

        def observe():
            return again.delay().get()
        """,
        {
            "celery=settings.RETRY": (
                'celery={"autoretry_for": settings.RETRY["autoretry_for"], '
                '"max_retries": settings.RETRY["max_retries"]}'
            )
        },
        5,
        more={
            "site_options.py": """
            RETRY = {"autoretry_for": (KeyError,), "max_retries": 5}
            """,
        },
    ),
    Sample(
        "pydantic",
        ["remove it, and call model_validate() and model_dump() in the task"],
        """
        from pydantic import BaseModel

        class Order(BaseModel):
            count: int

        @app.task(pydantic=True)
        def double(order: Order) -> Order:
            return Order(count=order.count * 2)

        def observe():
            return double.delay({"count": "2"}).get()
        """,
        {
            'celery={"pydantic": True}, ': "",
            "return Order(count=order.count * 2)": (
                "return Order(count=Order.model_validate(order).count * 2).model_dump()"
            ),
        },
        {"count": 4},
    ),
    Sample(
        "early_acknowledgement",
        ['remove it, and give ack="on_receipt" to tasks that must not run twice'],
        """
        @app.task(acks_late=True)
        def late():
            return 2

        def observe():
            return [echo.delay(1).get(), late.delay().get()]
        """,
        {"\ndef echo": '(ack="on_receipt")\ndef echo', "app.conf.task_acks_late = False": ""},
        [1, 2],
        settings="""
        app.conf.task_acks_late = False
        """,
    ),
    Sample(
        "default_app",
        ['create one with Celery(...), and call its config_from_object("celeryconfig")'],
        """

        """,
        {
            "import jobs": (
                "from celery import Celery\n"
                "\n"
                'app = Celery("shop")\n'
                'app.config_from_object("celeryconfig")'
            )
        },
        1,
        more={
            "jobs.py": """
            from celery import shared_task

            @shared_task
            def echo(value):
                return value

            def observe():
                return echo.delay(1).get()
            """,
            "main.py": """
            import jobs
            """,
            "celeryconfig.py": """
            broker_url = "redis://SERVER"
            task_always_eager = True
            """,
        },
    ),
    Sample(
        "run_every",
        ["remove it, and put the task in beat_schedule if it should run periodically"],
        """
        @app.task(run_every=60)
        def sweep():
            return "swept"

        def observe():
            return [sweep.delay().get(), *app.conf.beat_schedule]
        """,
        {
            '@app.engine.task(celery={"run_every": 60})': "app.conf.beat_schedule = "
            '{"often": {"task": "jobs.sweep", "schedule": 60}}\n\n@app.task'
        },
        ["swept", "often"],
    ),
]
