"""Advice about the ways of making a task."""

from tests.migrate.advice.sample import Sample

SAMPLES = [
    Sample(
        "places_of_tasks",
        [
            "call this decorator once",
            "use @app.task or @shared_task on each top-level function",
            "import the app here or name it with --app, and move the task to the top level",
        ],
        """
        @app.task(name="one")(queue="mail")
        def one():
            return 1

        class Jobs:
            @app.task
            def two():
                return 2

        three = app.task(lambda: 3)

        def register(owner):
            @owner.task(acks_late=True)
            def four():
                return 4

        def observe():
            return [each.delay().get() for each in (one, Jobs.two, three, four)]
        """,
        {
            ")(queue": ", queue",
            "three = app.engine.task(lambda: 3, celery={}, convert=False)": (
                "@app.task\ndef three():\n    return 3"
            ),
            "def register(owner):\n    @owner.task(acks_late=True)\n"
            "    def four():\n        return 4": ("@app.task\ndef four():\n    return 4"),
        },
        [1, 2, 3, 4],
    ),
    Sample(
        "indirect_decorators",
        [
            "write it as the decorator of a top-level function",
        ],
        """
        make = app.task
        MAKERS = [app.task]

        def job(function):
            print("registered")
            return make(function)

        class Jobs:
            @staticmethod
            def add(function):
                return app.task(function)

        @job
        def one():
            return 1

        @Jobs.add
        def two():
            return 2

        def observe():
            return [one.delay().get(), two.delay().get()]
        """,
        {
            (
                "class Jobs:\n"
                "    @staticmethod\n"
                "    def add(function):\n"
                "        return app.task(function)"
            ): "",
            "make = app.task": "",
            "MAKERS = [app.task]": "",
            "make(function)": "app.task(function)",
            "@Jobs.add": "@app.task",
        },
        [1, 2],
    ),
    Sample(
        "options_that_a_decorator_passes_on",
        ["use @app.task or @shared_task on each top-level function"],
        """
        def job(**options):
            options.update(queue="mail")
            return app.task(**options)

        @job(max_retries=2)
        def one():
            return one.max_retries

        def observe():
            return one.delay().get()
        """,
        {
            'def job(**options):\n    options.update(queue="mail")\n': "",
            "    return app.engine.task(celery=options, convert=False)": "",
            "@job(": '@app.task(queue="mail", ',
        },
        2,
    ),
    Sample(
        "tasks_that_are_defined_twice",
        ["it has two task decorators; remove one", "rename one, or remove it"],
        """
        @app.task(name="one")
        @app.task
        def one():
            return 1

        @app.task(name="jobs.echo")
        def two():
            return 2

        def observe():
            return [one.delay().get(), two.delay().get()]
        """,
        {'@app.task(name="one")\n': "", '"jobs.echo"': '"two"'},
        [1, 2],
    ),
    Sample(
        "a_stub_of_celery",
        ["import the real module there"],
        "def observe(): return echo.delay(1).get()",
        {'sys.modules["celery"] = None': ""},
        1,
        more={"test_jobs.py": 'import sys\nsys.modules["celery"] = None\nimport jobs\n'},
    ),
    Sample(
        "presets",
        ["define that above this task", "give it only task options, as keywords"],
        """
        def job(label="", **options):
            return app.task(bind=True, queue=QUEUE, **options)

        @job("first")
        def one(self):
            return self.name

        @job()
        def two(self):
            return self.name

        QUEUE = "mail"  # for job

        def observe():
            return [one.delay().get(), two.delay().get()]
        """,
        {"def job(": 'QUEUE = "mail"\n\ndef job(', '"first"': "", 'QUEUE = "mail"  # for job': ""},
        ["jobs.one", "jobs.two"],
    ),
    Sample(
        "unused_preset",
        ["remove it once its tasks are native"],
        """
        def job(tries):
            return app.task(max_retries=tries)

        @job(tries=2)
        def one():
            return 1

        def observe():
            return one.delay().get()
        """,
        {"def job(tries):\n    return app.task(max_retries=tries)": ""},
        1,
    ),
]
