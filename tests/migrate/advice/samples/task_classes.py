"""Advice about task classes."""

from tests.migrate.advice.sample import Sample

SAMPLES = [
    Sample(
        "overridden_methods",
        [
            "move this code to the callers of apply()",
            "move this code below the task's definition",
            "remove the override; pass countdown= to each retry, and observe them in on_retry",
            "remove the override, and run its code where the tasks report progress",
            "shadow_name: remove it",
            "send_events: remove it",
        ],
        """
        from celery import Task

        SEEN = []

        class Base(Task):
            def delay(self, *args):
                SEEN.append("sent")
                return super().delay(*args)
            def apply(self, *args, **options):
                SEEN.append("applied")
                return super().apply(*args, **options)
            def on_bound(self, app=None):
                SEEN.append(self.name)
            def retry(self):
                SEEN.append("retried")
                return super().retry(countdown=0)
            def update_state(self, state):
                SEEN.append(state)
            def shadow_name(self, *given): ...
            @property
            def send_events(self): ...

        @app.task(base=Base, bind=True, track_started=True)
        def work(self, is_busy):
            if is_busy and not self.request.retries:
                self.update_state(state="HALF")
                raise self.retry()

        def observe():
            work.delay(True)
            work.apply([False])
            return SEEN
        """,
        {
            (
                "def delay(self, *args):\n"
                '        SEEN.append("sent")\n'
                "        return super().delay(*args)\n"
                "    def apply(self, *args, **options):\n"
                '        SEEN.append("applied")\n'
                "        return super().apply(*args, **options)\n"
                "    def on_bound(self, app=None):\n"
                "        SEEN.append(self.name)\n"
                "    def retry(self):\n"
                '        SEEN.append("retried")\n'
                "        return super().retry(countdown=0)\n"
                "    def update_state(self, state):\n"
                "        SEEN.append(state)\n"
                "    def shadow_name(self, *given): ...\n"
                "    @property\n"
                "    def send_events(self): ..."
            ): (
                "def on_retry(self, exc, task_id, args, kwargs, einfo):\n"
                '        SEEN.append("retried")'
            ),
            'self.update_state(state="HALF")': 'SEEN.append("HALF")',
            "self.retry()": "self.retry(countdown=0)",
            "def observe():\n    work.delay(True)": (
                "SEEN.append(work.name)\n"
                "\n"
                "def send(is_busy):\n"
                '    SEEN.append("sent")\n'
                "    work.delay(is_busy)\n"
                "\n"
                "def observe():\n"
                "    send(True)\n"
                '    SEEN.append("applied")'
            ),
        },
        ["jobs.work", "sent", "HALF", "retried", "applied"],
    ),
    Sample(
        "members",
        [
            "remove it, and pass any queue or priority to apply_async",
            "rename yours",
            "use class attributes or functools.cached_property instead",
            "let it call super().__call__(...), in a class without run()",
        ],
        """
        from celery import Task

        class Base(Task):
            priority = 3
            timeout = 30

            def __init__(self, size=2):
                self.size = size

            def __call__(self, *args):
                return ["called", *getattr(self, "run")(*args)]

        @app.task(base=Base, bind=True)
        def work(self):
            return [self.timeout, self.size]

        def observe():
            return work.delay().get()
        """,
        {
            "priority = 3": "",
            "timeout": "lock_seconds",
            "def __init__(self, size=2):\n        self.size = size": "size = 2",
            'getattr(self, "run")': "super().__call__",
            "delay()": "apply_async(priority=3)",
        },
        ["called", 30, 2],
    ),
    Sample(
        "inherited_retry_options",
        [
            "set them all here, and derive from a class that has none",
            "repeat them all in celery={...}",
        ],
        """
        from celery import Task

        SEEN = []

        class Retrying(Task):
            autoretry_for = (KeyError,)

        class Once(Retrying):
            max_retries = 1

        @app.task(base=Once)
        def once():
            raise KeyError(SEEN.append(0))

        @app.task(base=Retrying, max_retries=2)
        def twice():
            raise KeyError(SEEN.append(1))

        def observe():
            once.delay()
            twice.delay()
            return SEEN
        """,
        {
            "Once(Retrying):": "Once(Task):\n    autoretry_for = (KeyError,)",
            '"max_retries": 2': '"max_retries": 2, "autoretry_for": (KeyError,)',
        },
        [0, 0, 1, 1, 1],
    ),
    Sample(
        "default_class_with_options",
        [
            "name it with base= on each task, so that their options can be combined",
        ],
        """
        @app.task(bind=True)
        def again(self):
            if self.request.retries < 5:
                raise self.retry(countdown=0)
            return self.request.retries

        def observe():
            return [again.delay().get(), echo.delay(1).get()]
        """,
        {
            "import app": "import Base, app",
            "bind=True": "bind=True, base=Base",
            "\ndef echo": "(base=Base)\ndef echo",
            ", task_cls=Base": "",
        },
        [5, 1],
        more={
            "main.py": """
            from celery import Celery, Task

            class Base(Task):
                max_retries = 5

            app = Celery("shop", broker="redis://SERVER", task_cls=Base)
            app.conf.task_always_eager = True
            """,
        },
    ),
    Sample(
        "default_class_by_name",
        ["pass a task class of this project, not its name"],
        """
        def observe():
            return echo.delay(1).get()
        """,
        {'f"{__name__}:Base"': "Base"},
        [1],
        more={
            "main.py": """
            from celery import Celery, Task

            class Base(Task):
                def __call__(self, *args):
                    return [super().__call__(*args)]

            app = Celery("shop", broker="redis://SERVER", task_cls=f"{__name__}:Base")
            app.conf.task_always_eager = True
            """,
        },
    ),
    Sample(
        "registered_class",
        ["move its run() to a task function with this base= and name="],
        """
        from celery import Task

        class Double(Task):
            factor = 2
            name = "double"

            def run(self, value):
                return value * self.factor

        double = app.register_task(Double())

        def observe():
            return double.delay(3).get()
        """,
        {
            (
                '    name = "double"\n'
                "\n"
                "    def run(self, value):\n"
                "        return value * self.factor\n"
                "\n"
                "double = app.register_task(Double())"
            ): (
                "\n"
                '@app.task(bind=True, base=Double, name="double")\n'
                "def double(self, value):\n"
                "    return value * self.factor"
            )
        },
        6,
    ),
    Sample(
        "default_class_with_constructor",
        ["this class cannot be a default; name it with base= on each task"],
        """
        def observe():
            return echo.delay(1).get()
        """,
        {
            "\ndef echo": "(base=Base)\ndef echo",
            "import app": "import Base, app",
            ", task_cls=Base": "",
        },
        [2, 1],
        more={
            "main.py": """
            from celery import Celery, Task

            class Base(Task):
                def __init__(self):
                    self.size = 2

                def __call__(self, *args):
                    return [self.size, super().__call__(*args)]

            app = Celery("shop", broker="redis://SERVER", task_cls=Base)
            app.conf.task_always_eager = True
            """,
        },
    ),
    Sample(
        "singleton_lock_in_a_test",
        ["remove this, and set unique_on"],
        """
        import runpy

        def observe():
            return runpy.run_path("./test_jobs.py")["test_all"]()
        """,
        {
            'def generate_lock(self, name, args, kwargs):\n        return f"{name}:{args[0]}"': (
                'unique_on = ["shop"]'
            ),
        },
        [True, False],
        needs_library=True,
        more={
            "test_jobs.py": """
            from celery_singleton import Singleton
            from main import app

            class PerShop(Singleton):
                def generate_lock(self, name, args, kwargs):
                    return f"{name}:{args[0]}"

            @app.task(base=PerShop, name="index")
            def index(shop, reason): ...

            def test_all():
                first = index.delay(1, "a").id
                return [index.delay(1, "b").id == first, index.delay(2, "a").id == first]
            """,
            "main.py": """
            from celery import Celery

            app = Celery("shop", broker="redis://SERVER", backend="redis://SERVER")
            """,
        },
    ),
]
