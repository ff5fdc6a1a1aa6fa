"""Advice about a task's request and its ``self``."""

from tests.migrate.advice.sample import Sample

SAMPLES = [
    Sample(
        "a_helper_of_a_task",
        ["import the app here, so that its uses are checked", "read the ones that you need here"],
        """
        def first_id(task):
            return task.app.main and task.request.id and describe(task.request)

        def describe(request):
            return request.id

        @app.task(bind=True)
        def work(self):
            return bool(first_id(self))

        def observe():
            return work.delay().get()
        """,
        {"task.app.main": "app.main", " and describe(task.request)": ""},
        True,
    ),
    Sample(
        "request_fields",
        ["pass that job's id as an argument"],
        """
        @app.task(bind=True)
        def show(self, value):
            return [self.request.args[0], self.request.parent_id, self.max_retries]

        def observe():
            return show.delay(1).get()
        """,
        {
            "self, value": "self, value, parent",
            "self.request.parent_id": "parent",
            "delay(1)": 'delay(1, "first")',
        },
        [1, "first", 3],
    ),
    Sample(
        "replace",
        ["build its signature or canvas in this function, and return self.replace(...)"],
        """
        def successor():
            return echo.s(4)

        @app.task(bind=True)
        def first(self):
            return self.replace(successor())

        def observe():
            return first.delay().get()
        """,
        {
            "def successor():\n    return echo.s(4)": "",
            "replace(successor())": "replace(echo.s(4))",
        },
        4,
        worker=True,
    ),
]
