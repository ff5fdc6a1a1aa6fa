"""Advice about the hooks of a task."""

from tests.migrate.advice.sample import Sample

SAMPLES = [
    Sample(
        "hook_arguments",
        [
            "put its body on lines of its own",
            "use on_success for the result",
            "use the exception and its __traceback__, in on_failure or on_retry",
        ],
        """
        from celery import Task

        SEEN = []

        class Values(Task):
            def before_start(self, task_id, args, kwargs): SEEN.extend(args)

            def after_return(self, status, value, task_id, args, kwargs, einfo):
                SEEN.append(value)

        class States(Values):
            def on_failure(self, exc, task_id, args, kwargs, einfo):
                SEEN.append(einfo.type.__name__)

            def after_return(self, status, retval, task_id, args, kwargs, einfo):
                SEEN.append(bool(einfo) or status in ["SUCCESS"])

        @app.task(base=States)
        def divide(by):
            return 1 / by

        def observe():
            divide.delay(1)
            divide.delay(0)
            return SEEN
        """,
        {
            " SEEN.extend": "\n        SEEN.extend",
            "after_return(self, status, value, task_id, args, kwargs, einfo)": (
                "on_success(self, value, task_id, args, kwargs)"
            ),
            "bool(einfo) or ": "",
        },
        [1, 1, True, 0, "ZeroDivisionError", False],
    ),
    Sample(
        "hook_definitions",
        [
            "make this function a method of a Task subclass, and pass that as base=",
            "write this hook as a method, so that its arguments can be converted",
            "name each of Celery's parameters, without * or **",
            "rename one",
        ],
        """
        from celery import Task

        SEEN = []

        class Base(Task):
            before_start = lambda *given: SEEN.append("start")

            def on_success(self, *rest):
                SEEN.append(rest[0])

            def after_return(self, status, retval, task_id, args, kwargs, einfo):
                ctx, context = "ab"
                SEEN.append(ctx + context)

        @app.task(base=Base)
        def one():
            return 1

        def note(self, retval, task_id, args, kwargs):
            SEEN.append(self.request.retries)

        @app.task(on_success=note)
        def two(): ...

        def observe():
            one.delay()
            two.delay()
            return SEEN
        """,
        {
            "before_start = lambda *given: SEEN": (
                "def before_start(self, task_id, args, kwargs):\n        SEEN"
            ),
            "*rest": "retval, task_id, args, kwargs",
            "rest[0]": "retval",
            "context": "other",
            "def note(self, retval, task_id, args, kwargs):\n    SEEN": (
                "class Noting(Task):\n"
                "    def on_success(self, retval, task_id, args, kwargs):\n"
                "        SEEN"
            ),
            'celery={"on_success": note}': "base=Noting",
        },
        ["start", 1, "ab", 0],
    ),
]
