"""Advice about how the app is made, and about its broker."""

from tests.migrate.advice.sample import MAIN, Sample

ECHO = "def observe():\n    return echo.delay(7).get(timeout=40)\n"
EAGER = "app.conf.task_always_eager = True\n"
RABBITMQ = MAIN.replace('broker="redis:', 'broker="amqp:')
STORE = "name a Redis or PostgreSQL store for them with --store"
OPTIONS = 'app.conf.broker_transport_options = {"confirm_publish": True}\n'

SAMPLES = [
    Sample(
        "rabbitmq",
        [STORE],
        ECHO,
        {},
        7,
        store="redis://SERVER",
        more={"main.py": RABBITMQ},
        worker=True,
    ),
    Sample(
        "rabbitmq_in_a_factory",
        [STORE],
        ECHO,
        {},
        7,
        store="redis://SERVER",
        more={"main.py": RABBITMQ.replace("app =", "def make():\n    return") + "app = make()\n"},
        worker=True,
    ),
    Sample(
        "rabbitmq_in_django_settings",
        [
            STORE,
            "use a Redis URL or django-db",
            "log in with a password in broker_url",
        ],
        ECHO,
        {
            'CELERY_BROKER_LOGIN_METHOD = "EXTERNAL"': "",
            "django-cache": "redis://SERVER",
        },
        7,
        store="redis://SERVER",
        more={
            "main.py": """
            import os
            from celery import Celery

            os.environ["DJANGO_SETTINGS_MODULE"] = "config"
            app = Celery("shop", include=["jobs"])
            app.config_from_object("django.conf:settings", namespace="CELERY")
            """,
            "config.py": """
            CELERY_BROKER_URL = "amqp://SERVER"
            CELERY_BROKER_LOGIN_METHOD = "EXTERNAL"
            CELERY_RESULT_BACKEND = "django-cache"
            """,
        },
        worker=True,
    ),
    Sample(
        "rabbitmq_with_options",
        [STORE],
        ECHO,
        {},
        7,
        store="redis://SERVER",
        more={"main.py": RABBITMQ + OPTIONS},
        worker=True,
    ),
    Sample(
        "unknown_broker",
        ["say so with --store broker", "name its job store"],
        ECHO,
        {},
        7,
        store="broker",
        more={
            "main.py": """
            import pathlib
            from celery import Celery

            app = Celery("shop", broker=pathlib.Path("url.secret").read_text())
            app.conf.task_always_eager = True
            """,
            "url.secret": "redis://SERVER",
            "requirements.txt": "celery\n",
        },
    ),
    Sample(
        "arguments_of_the_app",
        [
            "use Redis, PostgreSQL or SQLite",
            "pass all arguments but the name by keyword",
            "fixups: a native app has no such argument; remove it",
            "always takes the shared tasks; remove this",
            "keep one, and import it everywhere. Or name the folder of each separate service "
            "with --service",
        ],
        "import other\n" + ECHO,
        {
            '"filesystem://"': '"redis://SERVER"',
            "None, None, fixups=[], set_as_current=False": 'backend="redis://SERVER"',
            "from celery import Celery as Second": "from main import app",
            'app = Second("other")': "",
        },
        7,
        more={
            "main.py": """
            from celery import Celery

            app = Celery("s", None, None, fixups=[], set_as_current=False, broker="filesystem://")
            app.conf.imports = ["jobs"]
            """,
            "other.py": """
            from celery import Celery as Second

            app = Second("other")
            """,
        },
        worker=True,
    ),
    Sample(
        "subclass_of_the_app",
        ["derive the app's class from Celery alone", "remove or rename it"],
        "def observe():\n    return echo.delay(app.now()).get()\n",
        {"(Celery, Extra)": "(Celery)", "now(": "opening_hour("},
        9,
        more={
            "main.py": """
            from celery import Celery

            class Extra: ...

            class Shop(Celery, Extra):
                def now(self):
                    return 9

            app = Shop("shop", broker="redis://SERVER", task_always_eager=True)
            """
        },
    ),
    Sample(
        "app_of_a_library",
        ["create it with Celery(...), and move what the library adds to task_cls="],
        ECHO,
        {
            "from library import make": "from celery import Celery, Task\n\n"
            "class Doubling(Task):\n    def __call__(self, *args, **kwargs):\n"
            "        return 2 * super().__call__(*args, **kwargs)\n",
            "make()": 'Celery("shop", broker="redis://SERVER", task_cls=Doubling)',
        },
        14,
        more={"main.py": "from library import make\n\napp = make()\n" + EAGER},
    ),
    Sample(
        "attributes_of_the_app",
        [
            "use app.tasks.keys() and app.tasks[name]",
            "signature: import the task, or use app.send_task(name, ...)",
            "keep the ids of the tasks, and read each with app.AsyncResult(id)",
            "name the modules in app.conf.imports, and call only loader.import_default_modules()",
            "backend: read results with app.AsyncResult(id)",
            "replace this use",
            "use app.conf.setdefault(name, value), or config_from_object(...)",
            "use app.engine.check_connection() to check the broker, or app.control.purge()",
            "use app.tasks.get(name)",
            "start the worker with the command `celery -A APP worker`, which is converted",
        ],
        """
        import sys, weakref
        from names import name_of

        def observe():
            app.loader.import_task_module("colorsys")
            app.pool.acquire().ensure_connection()
            held = weakref.ref(app)
            name = "jobs.echo"
            try:
                found = app.tasks[name].name
            except KeyError:
                found = None
            assert dict(app.tasks.items())["jobs.echo"].run(1) == 1
            sent = app.signature("jobs.echo", args=[2]).delay()
            return [
                sent.get(timeout=40),
                app.backend.get_result(sent.id),
                app.GroupResult.restore("saved").get(),
                app.conf.result_expires,
                name_of(app),
                found,
                bool(held()) and "colorsys" in sys.modules and not app.IS_WINDOWS,
            ]
        """,
        {
            'import_task_module("colorsys")': "import_default_modules()",
            'add_defaults({"result_expires": 60})': 'conf.setdefault("result_expires", 60)\n'
            'app.conf.imports = ["colorsys"]',
            "pool.acquire().ensure_connection()": "engine.check_connection()",
            "tasks[name]": "tasks.get(name)",
            "dict(app.tasks.items())": "app.tasks",
            'signature("jobs.echo", args=[2]).delay()': 'send_task("jobs.echo", args=[2])',
            "backend.get_result(sent.id)": "AsyncResult(sent.id).result",
            'app.GroupResult.restore("saved").get()': "[app.AsyncResult(sent.id).get()]",
            "app.IS_WINDOWS": 'sys.platform == "win32"',
            "app.Worker().start()": "",
            "python serve.py": "celery -A main worker -P solo -l info",
        },
        [2, 2, [2], 60, "shop", "jobs.echo", True],
        settings='app.add_defaults({"result_expires": 60})\n',
        more={
            "names.py": "def name_of(one):\n    return one.main\n",
            "serve.py": "from main import app\n\napp.Worker().start()\n",
            "Procfile": "worker: python serve.py\n",
        },
        worker=True,
    ),
]
