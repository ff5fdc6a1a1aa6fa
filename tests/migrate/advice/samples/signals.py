"""Advice about signals, boot steps and events."""

from tests.migrate.advice.project_tools import TOOLS
from tests.migrate.advice.sample import MAIN, Sample

HOOK = "a taskmq.hooks.WorkerHook, added with app.engine.add_hook(...)"
MIDDLEWARE = (
    "pass a taskmq.Middleware to app.engine.add_middleware(), which sees only converted tasks"
)
STEP = "move this code to handlers of worker_ready and worker_shutdown, which are converted"
EVENTS = "use handlers of task_prerun, task_success and task_failure, which are converted"

HANDLERS = """
from celery import signals

signals.worker_ready.connect(lambda **_: tools.tell("started"), weak=False)
signals.worker_shutdown.connect(lambda **_: tools.tell("stopped"), weak=False)

@signals.task_success.connect
def succeeded(result, **_):
    tools.tell("result", result)
"""
OWN_HOOK = """
from taskmq.hooks import WorkerHook

class Hook(WorkerHook):
    def on_ready(self, worker):
        tools.tell("ready", bool(worker.name))

    def on_deliveries(self, worker, deliveries):
        tools.tell("received")

    def on_dropped(self, worker, dropped):
        tools.tell("revoked", dropped[0].reason)

    def lifespan(self, app):
        return resources()

app.engine.add_hook(Hook())
"""
OWN_MIDDLEWARE = """
import taskmq

class Arguments(taskmq.Middleware):
    def before_submit(self, call):
        tools.tell("body", call.args)

    def after_run(self, run, state):
        tools.tell("result", run.result)

app.engine.add_middleware(Arguments())
"""

SAMPLES = [
    Sample(
        "boot_steps_and_events",
        [
            f"steps: {STEP}",
            f"celery.bootsteps.StartStopStep: {STEP}",
            "move its code to handlers of worker_ready and worker_shutdown",
            f"events: {EVENTS}",
            f"EventReceiver: {EVENTS}",
        ],
        """
        import tools
        from celery.bootsteps import StartStopStep
        from celery.events import EventReceiver

        app.steps["worker"].add(StartStopStep)
        monitor = (EventReceiver, app.events.State())

        def observe():
            with tools.started("worker"):
                echo.delay(7).get(timeout=40)
            return [tools.heard(each) for each in ("started", "result", "stopped")]
        """,
        {
            "from celery.bootsteps import StartStopStep": "",
            "from celery.events import EventReceiver": "",
            'app.steps["worker"].add(StartStopStep)': "",
            'app.conf.worker_consumer = "own:Consumer"': "",
            "monitor = (EventReceiver, app.events.State())": HANDLERS,
        },
        [True, 7, True],
        more=TOOLS | {"main.py": MAIN + 'app.conf.worker_consumer = "own:Consumer"\n'},
    ),
    Sample(
        "worker_hook",
        [
            "change the handler, or pass a taskmq.hooks.WorkerHook to app.engine.add_hook()",
            f"task_received: use on_deliveries of {HOOK}",
            "task_revoked: move this code to the callers of revoke",
            f"worker_ready: use {HOOK}",
            f"return it from lifespan() of {HOOK}",
        ],
        """
        import contextlib
        import tools
        from celery.signals import task_received, task_revoked, worker_ready

        @contextlib.asynccontextmanager
        async def resources():
            tools.tell("opened")
            yield

        app.conf.taskmq_lifespan = resources
        worker_ready.connect(lambda sender, **_: print(sender.hostname))
        task_received.connect(print), task_revoked.connect(print)

        def observe():
            echo.apply_async(expires=0.001)
            with tools.started("worker"):
                echo.delay().get(timeout=40)
                return [tools.heard(each) for each in ("ready", "opened", "received", "revoked")]
        """,
        {
            "from celery.signals import task_received, task_revoked, worker_ready": "",
            "app.conf.taskmq_lifespan = resources": "",
            "worker_ready.connect(lambda sender, **_: print(sender.hostname))": "",
            "task_received.connect(print), task_revoked.connect(print)": OWN_HOOK,
        },
        [True, True, True, "expired"],
        more=TOOLS | {"main.py": MAIN},
    ),
    Sample(
        "task_signals",
        [
            f"body has no native counterpart; change the handler, or {MIDDLEWARE}",
            f"connect only handlers that TMQ181 converts, or {MIDDLEWARE}",
            "request.root_id has no native counterpart",
            "use after_task_publish, which is converted",
            "use taskmq.current_task(None)",
        ],
        """
        import tools
        from celery._state import get_current_task
        from celery.signals import before_task_publish, task_prerun, task_sent

        def publishing(body, **_):
            tools.tell("body", body[0])

        before_task_publish.connect(publishing)

        @task_prerun.connect
        def starting(task, **_):
            tools.tell("id", task.request.root_id)

        @task_sent.connect
        def sent(sender, **_):
            tools.tell("sent", sender)

        def queue():
            return get_current_task().request.properties["routing_key"]

        @app.task
        def where(number):
            return queue()

        def observe():
            job = where.delay(7)
            return [tools.heard("id") == job.id, *map(tools.heard, ("body", "sent", "result"))]
        """,
        {
            "before_task_publish.connect(publishing)": OWN_MIDDLEWARE,
            "import before_task_publish, ": "import ",
            "root_id": "id",
            "task_sent": "after_task_publish",
            "from celery._state import get_current_task": "",
            "get_current_task().request": "taskmq.current_task(None)",
            'properties["routing_key"]': "queue",
        },
        [True, [7], "jobs.where", "celery"],
        more=TOOLS,
        worker=True,
    ),
]
