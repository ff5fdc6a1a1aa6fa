"""Advice about Celery's other names, and about the libraries around it."""

from tests.migrate.advice.project_tools import TOOLS
from tests.migrate.advice.sample import Sample

SAMPLES = [
    Sample(
        "names_without_a_counterpart",
        [
            "import the names that you use",
            "replace or remove it",
            "use multiprocessing",
            "remove it from the installed apps",
            "RedisBackend: read results with app.AsyncResult(id)",
            "use group(task.s(item) for item in items), which is converted",
            "call chain, group or chord directly, which is converted",
            "celery.signature: import the task, or use app.send_task(name, ...)",
            "kombu works without Celery, but sees no native job: require it yourself",
        ],
        """
        from billiard import current_process
        from celery import signature, xmap
        from celery.backends.redis import RedisBackend
        from celery.canvas import chain
        from celery.platforms import EX_OK
        from celery.utils.text import dedent
        from kombu import Exchange
        from outcomes import GOOD

        def observe():
            sent = signature(dedent(" jobs.echo")).delay(1)
            make = chain
            return [
                sent.get(timeout=40),
                RedisBackend(app=app).get_result(sent.id),
                xmap(echo.s(), [2, 3]).delay().get(timeout=40),
                make(echo.s(4), echo.s()).delay().get(timeout=40),
                [current_process().name, EX_OK, dedent(" a"), Exchange("news").name, GOOD],
            ]
        """,
        {
            "from billiard": "from multiprocessing",
            "import signature, xmap": "import group",
            "from celery.backends.redis import RedisBackend": "",
            "from celery.platforms": "from os",
            "import *": "import SUCCESS",
            '["celery"]': "[]",
            'signature(dedent(" jobs.echo"))': "echo",
            "make = chain": "",
            "make(": "chain(",
            "RedisBackend(app=app).get_result(sent.id)": "app.AsyncResult(sent.id).result",
            "xmap(echo.s(), [2, 3])": "group(echo.s(item) for item in [2, 3])",
            "redis>=5": "kombu\nredis>=5",
        },
        [1, 1, [2, 3], 4, ["MainProcess", 0, " a", "news", "SUCCESS"]],
        more={
            "outcomes.py": "from celery.states import *\n\nGOOD = SUCCESS\n",
            "config.py": 'INSTALLED_APPS = ["celery"]\n',
            "requirements.txt": "redis>=5\n",
        },
        worker=True,
    ),
    Sample(
        "exceptions_without_a_counterpart",
        [
            "return from the task, or raise taskmq.errors.RejectJob",
            "raise self.retry(...), or taskmq.current_task().retry(...) in a converted task",
        ],
        """
        import tools
        from celery.exceptions import Ignore, MaxRetriesExceededError, Retry

        SKIP = Ignore
        AGAIN = Retry
        LAST = MaxRetriesExceededError

        @app.task
        def skip():
            raise SKIP()

        @app.task(name="again", bind=True, max_retries=1)
        def again(self):
            raise AGAIN()

        def observe():
            skip.delay()
            again.delay()
            return tools.heard("failed")
        """,
        {
            "from celery.exceptions import Ignore, MaxRetriesExceededError, Retry": "import celery",
            "SKIP = Ignore": "import taskmq.errors",
            "AGAIN = Retry": "",
            "LAST = MaxRetriesExceededError": "class Reporting(celery.Task):\n"
            "    def on_failure(self, exc, task_id, args, kwargs, einfo):\n"
            '        tools.tell("failed", self.request.retries)\n',
            "SKIP()": 'taskmq.errors.RejectJob("not needed")',
            "AGAIN()": "taskmq.current_task().retry()",
            'name="again"': 'name="again", base=Reporting',
        },
        1,
        more=TOOLS,
    ),
    Sample(
        "sentry",
        [
            "a subclass of CeleryIntegration: use the class itself",
            "use only CeleryIntegration, which is converted",
        ],
        """
        import sentry_sdk
        import tools
        from sentry_sdk.integrations.celery import CeleryIntegration

        class Own(CeleryIntegration): ...

        class Recording(sentry_sdk.Transport):
            def capture_envelope(self, envelope):
                if event := envelope.get_event():
                    tools.tell("error", event["exception"]["values"][-1]["type"])

        sentry_sdk.init(
            "http://key@127.0.0.1/1",
            transport=Recording,
            integrations=[Own()],
            default_integrations=False,
        )

        @app.task
        def broken():
            raise KeyError

        def observe():
            broken.delay()
            return tools.heard("error")
        """,
        {"class Own(CeleryIntegration): ...": "", "Own()": "CeleryIntegration()"},
        "KeyError",
        more=TOOLS,
        worker=True,
    ),
    Sample(
        "opentelemetry",
        ["a subclass of CeleryInstrumentor: use the class itself", "remove use_span_links"],
        """
        from opentelemetry import trace
        from opentelemetry.instrumentation.celery import CeleryInstrumentor
        from opentelemetry.sdk.trace import TracerProvider

        CeleryInstrumentor().instrument(tracer_provider=TracerProvider(), use_span_links=True)

        @app.task
        def is_traced():
            return trace.get_current_span().is_recording()

        def observe():
            import own
            return [is_traced.delay().get(), callable(own.Own().instrument)]
        """,
        {
            ", use_span_links=True": "",
            "class Own(CeleryInstrumentor): ...": "Own = CeleryInstrumentor",
        },
        [True, True],
        more={
            "own.py": """
            from opentelemetry.instrumentation.celery import CeleryInstrumentor

            class Own(CeleryInstrumentor): ...
            """
        },
    ),
    Sample(
        "structlog",
        [
            "add DjangoStructLogInitStep to app.steps['worker'] at the top level of the app's "
            "module, which is converted, or remove this setting",
            "remove it, and pass taskmq.integrations.structlog.StructlogContext() to app.engine",
            "bind variables in a handler of task_prerun instead",
        ],
        """
        from django_structlog.celery.signals import bind_extra_task_metadata
        from structlog.contextvars import bind_contextvars, get_contextvars

        DJANGO_STRUCTLOG_CELERY_ENABLED = True
        MIDDLEWARE = ["django_structlog.middlewares.CeleryMiddleware"]

        @bind_extra_task_metadata.connect
        def bind(**_):
            bind_contextvars(shop="north")

        @app.task
        def bound():
            return [get_contextvars().get(each) for each in ("request_id", "shop")]

        def observe():
            bind_contextvars(request_id=7)
            return bound.delay().get(timeout=40)
        """,
        {
            "from django_structlog.celery.signals": "from celery.signals",
            "bind_extra_task_metadata": "task_prerun",
            "DJANGO_STRUCTLOG_CELERY_ENABLED = True": "",
            '["django_structlog.middlewares.CeleryMiddleware"]': "[]\n"
            "from taskmq.integrations.structlog import StructlogContext\n"
            "app.engine.add_middleware(StructlogContext())",
        },
        [7, "north"],
        worker=True,
    ),
    Sample(
        "django_apps",
        ["models lack this member", "CELERY_RESULT_EXTENDED; move it to Django's settings"],
        """
        def observe():
            from django.core.management import call_command
            from django_celery_beat.models import IntervalSchedule
            from django_celery_results.models import TaskResult

            call_command("migrate", "django_celery_results", verbosity=0)
            interval = IntervalSchedule(every=5, period="seconds")
            echo.delay()
            return [interval.schedule.run_every.seconds, TaskResult.objects.get().task_name]
        """,
        {
            "schedule.run_every.seconds": "every",
            "app.conf.result_extended = True": "",
            '= "django-db"': '= "django-db"\nCELERY_RESULT_EXTENDED = True',
        },
        [5, "jobs.echo"],
        needs_library=True,
        more={
            "main.py": """
            import os
            import django
            from celery import Celery

            os.environ["DJANGO_SETTINGS_MODULE"] = "config"
            app = Celery("shop")
            app.config_from_object("django.conf:settings", namespace="CELERY")
            app.conf.result_extended = True
            django.setup()
            """,
            "config.py": """
            INSTALLED_APPS = ["django_celery_beat", "django_celery_results"]
            DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
            CELERY_BROKER_URL = "redis://SERVER"
            CELERY_RESULT_BACKEND = "django-db"
            CELERY_TASK_ALWAYS_EAGER = True
            CELERY_TASK_STORE_EAGER_RESULT = True
            """,
        },
    ),
]
