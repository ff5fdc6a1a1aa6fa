"""Advice about the results of jobs."""

from tests.migrate.advice.sample import Sample

SAMPLES = [
    Sample(
        "uses_of_a_result",
        [
            "make the follow-up job a step of a chain",
            "keep each job's id, and read it with AsyncResult(id)",
            "let the task return the ids that are needed",
            "read state, result and traceback instead",
        ],
        """
        from celery import group
        from celery.result import AsyncResult

        @app.task
        def spawn():
            echo.delay(5)

        def observe():
            seen = [echo.delay(2).then(echo)]
            both = group(echo.s(3), echo.s(4)).delay()
            both.save()
            seen.append(app.GroupResult.restore(both.id).get())
            parent = spawn.delay()
            parent.get(), parent.as_tuple()
            seen.append(parent._get_task_meta()["status"])
            return [*seen, AsyncResult(parent.children[0].id).get()]
        """,
        {
            ", parent.as_tuple()": "",
            "echo.delay(5)": "return echo.delay(5).id",
            "echo.delay(2).then(echo)": "(echo.s(2) | echo.s()).delay().get()",
            "both.save()": "ids = [each.id for each in both.results]",
            "app.GroupResult.restore(both.id).get()": "[AsyncResult(each).get() for each in ids]",
            '_get_task_meta()["status"]': "state",
            "parent.children[0].id": "parent.get()",
        },
        [2, [3, 4], "SUCCESS", 5],
        worker=True,
    ),
]
