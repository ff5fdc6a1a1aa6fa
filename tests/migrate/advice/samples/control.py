"""Advice about remote control, and about code that talks to the broker."""

from tests.migrate.advice.project_tools import TOOLS
from tests.migrate.advice.sample import MAIN, Sample

SAMPLES = [
    Sample(
        "remote_control",
        [
            "use app.engine.pause(queue), which applies to all workers",
            "use app.engine.resume(queue), which applies to all workers",
            "use app.control.inspect() to read their state, or app.engine.pause(queue) to stop a "
            "queue",
            "pass only destination= and timeout=",
            "call only these methods: active,",
            "send SIGTERM to the worker",
        ],
        """
        import tools

        def observe():
            app.control.cancel_consumer("mail")
            held = echo.apply_async([1], queue="mail")
            with tools.started("worker") as (worker, _):
                for _ in range(3):
                    echo.delay().get(timeout=40)
                was_ready = held.ready()
                app.control.add_consumer("mail")
                value = held.get(timeout=40)
                while not app.control.broadcast("stats", reply=True):
                    pass
                while not app.control.inspect(pattern="*").ping():
                    pass
                while not app.control.inspect().report():
                    pass
                app.control.shutdown()
                return [was_ready, value, worker.wait()]
        """,
        {
            "control.cancel_consumer": "engine.pause",
            "control.add_consumer": "engine.resume",
            'broadcast("stats", reply=True)': "inspect(timeout=0.3).stats()",
            'pattern="*"': "timeout=0.3",
            "inspect().report()": "inspect(timeout=0.3).registered()",
            "app.control.shutdown()": "worker.terminate()",
        },
        [False, 1, 0],
        more=TOOLS
        | {
            "main.py": MAIN,
            "Procfile": "worker: celery -A main worker -P solo -l info -Q mail,celery\n",
        },
    ),
    Sample(
        "revoking",
        [
            "remove signal=. If the task must clean up, let it check a flag in your database or "
            "cache instead",
            "let the task check a flag in your database or cache instead",
        ],
        """
        import threading
        import tools
        from celery.contrib.abortable import AbortableAsyncResult

        @app.task
        def endless():
            tools.tell("running")
            threading.Event().wait()

        @app.task(bind=True)
        def polite(self):
            return self.is_aborted()

        def observe():
            first = endless.delay()
            tools.heard("running")
            app.control.revoke(first.id, terminate=True, signal="SIGINT")
            app.control.revoke(first.id, reply=False)
            second = polite.delay()
            AbortableAsyncResult(second.id).abort()
            return second.get(timeout=40)
        """,
        {
            ', signal="SIGINT"': "",
            "from celery.contrib.abortable import AbortableAsyncResult": "",
            "self.is_aborted()": 'tools.heard("stop")',
            "AbortableAsyncResult(second.id).abort()": 'tools.tell("stop")',
        },
        True,
        more=TOOLS | {"Procfile": "worker: celery -A main worker -c 1 -l info\n"},
        worker=True,
    ),
    Sample(
        "queues_of_the_broker",
        [
            "use app.engine.check_connection(), app.engine.queue_length(queue), "
            "app.engine.purge(queue) or app.control.revoke(id)",
            "for the app's own queues, use app.engine.queue_length(queue)",
            "use app.control, which is converted",
        ],
        """
        import tools
        from celery.app.control import Control
        from kombu import Connection

        def observe():
            print(app.connection().connected)
            echo.delay()
            import backlog
            counts = [backlog.LENGTH, Connection("redis://SERVER").SimpleQueue("celery").qsize()]
            counts.append(tools.client.ltrim("celery", 1, 0))
            echo.delay()
            remote = app.control
            counts.append(remote.purge())
            return [*counts, Control(app).purge()]
        """,
        {
            "print(app.connection().connected)": "app.engine.check_connection()",
            "from tools import client as server": "from main import app",
            "server.llen": "app.engine.queue_length",
            "from kombu import Connection": "",
            'Connection("redis://SERVER").SimpleQueue': "app.engine.queue_length",
            ".qsize()": "",
            'tools.client.ltrim("celery", 1, 0)': 'app.engine.purge("celery")',
            "from celery.app.control import Control": "",
            "Control(app)": "app.control",
        },
        [1, 1, 1, 1, 0],
        more=TOOLS
        | {
            "main.py": "import tools\n" + MAIN,
            "backlog.py": 'from tools import client as server\nLENGTH = server.llen("celery")\n',
        },
    ),
]
