"""Advice about uses that a converted app would run with another result."""

from tests.migrate.advice.sample import Sample

SAMPLES = [
    Sample(
        "states",
        ["remove this option", "call it in that job", "call the task itself"],
        """
        @app.task(bind=True, ignore_result=True)
        def work(self, key):
            self.update_state(task_id=key, state="HALF")
            return 1

        def observe():
            return [echo.apply([1], task_id="a").result, work.delay("b").ready()]
        """,
        {
            ", store_result=False": "",
            "task_id=key, ": "",
            'echo.apply([1], task_id="a").result': "echo(1)",
        },
        [1, True],
    ),
    Sample(
        "handles_and_keys",
        [
            "call only its get() or ready(), in this function",
            "pass its id instead",
            "keep the ids, and read each with AsyncResult(id)",
            "use app.engine.queue_length(queue)",
            "define it in this file, and name the arguments that it needs",
            "import the app from its module",
        ],
        """
        from celery import current_app, signals
        KEY, WAITING = "celery-task-meta-", "_kombu.binding.celery"
        NAME = current_app.main
        signals.task_success.connect(print)

        def start():
            return echo.delay(1)

        def both():
            return (echo.s(2) | echo.s()).delay()

        def observe():
            return [len(start().children), both().get()]
        """,
        {
            'KEY, WAITING = "celery-task-meta-", "_kombu.binding.celery"': "",
            "current_app.main": "app.main",
            "connect(print)": "connect(lambda result, **_: None)",
            "echo.delay(1)": "echo.delay(1).id",
            "start().children": "[start()]",
            "echo.s()).delay()": "echo.s()).delay().get()",
            "both().get()": "both()",
        },
        [1, 2],
    ),
    Sample(
        "overrides_and_progress",
        [
            "move its code to the callers",
            "name its parameters",
            "call the task itself",
            "name an empty subclass of Task instead",
            "give max_retries only to the decorator",
            "give it a state of your own",
            "keep it in a model of your own",
            "remove it, and call get() on the result",
        ],
        """
        from celery import Task
        TaskResult = None

        class Own(Task):
            def __call__(self, *args):
                return super().__call__(*args)
            def apply_async(self, *args, **options): return super().apply_async(*args, **options)
            def after_return(self, *args):
                pass

        class Empty(Task): ...

        app.Task = Own

        @app.task(base=Task, bind=True, autoretry_for=(OSError,))
        def work(self, value):
            if not value:
                raise self.retry(max_retries=1)
            self.update_state(state="SUCCESS")
            return value

        def observe(task=echo):
            return [task.run(1), work.delay(2).get()]
        """,
        {
            "def apply_async(self, *args, **options): return super().apply_async(*args, "
            "**options)": "",
            "after_return(self, *args)": "after_return(self, status, value, id, args, kw, info)",
            "task.run(1)": "task(1)",
            "base=Task": "base=Empty",
            "retry(max_retries=1)": "retry()",
            '"SUCCESS"': '"DONE"',
            "TaskResult = None": "",
            "app.conf.task_eager_propagates = True": "",
        },
        [1, 2],
        settings="app.conf.task_eager_propagates = True\n",
    ),
    Sample(
        "deployment",
        [
            "use prefork, threads or solo",
            "use the taskmq command",
            "restart the worker instead of reloading it",
            "remove it, and use priorities",
            "remove it once the revoked tasks are gone",
        ],
        "def observe(): return echo.delay(1).get()",
        {
            "-P gevent": "-P solo",
            "celery -A {{ app }} inspect ping": "taskmq -A {{ app }} ping",
            "ExecReload=/bin/kill -HUP $MAINPID": "",
            '"queue_order_strategy": "priority"': "",
            'app.conf.worker_state_db = "state"': "",
        },
        1,
        settings="""
        app.conf.broker_transport_options = {"queue_order_strategy": "priority"}
        app.conf.worker_state_db = "state"
        """,
        more={
            "probe.j2": "celery -A {{ app }} inspect ping\n",
            "worker.service": """
            [Service]
            ExecStart=celery -A main worker -P gevent
            ExecReload=/bin/kill -HUP $MAINPID
            """,
        },
    ),
]
