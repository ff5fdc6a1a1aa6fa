"""Advice about calls of a task, and its other members."""

from tests.migrate.advice.sample import Sample

SAMPLES = [
    Sample(
        "call_options",
        [
            "argsrepr: a native job has no such option; remove it",
            "make a new id each time",
            "use datetime.now(timezone.utc)",
        ],
        """
        import uuid
        from datetime import datetime, timezone

        from celery import uuid as new_id

        def observe(make=new_id):
            return [
                echo.apply_async([4], argsrepr="hidden").get(),
                (echo.s(5).set(task_id="five") | echo.s()).delay().get(),
                (echo.s(len(make())) | echo.s()).apply_async(eta=datetime.utcnow()).get(),
            ]
        """,
        {
            ', argsrepr="hidden"': "",
            '"five"': "str(uuid.uuid4())",
            "utcnow()": "now(timezone.utc)",
        },
        [4, 5, 36],
    ),
    Sample(
        "links",
        [
            "write (first.s(...) | second.s(...)).delay(), whose result is that of the second",
            "send the handler from an except clause in the task, and raise the error again",
        ],
        """
        SEEN = []

        @app.task
        def note(value):
            SEEN.append(value)

        @app.task
        def divide(by):
            return 1 / by

        def observe():
            after = note.s()
            echo.apply_async([1], link=after)
            divide.apply_async([0], link_error=note.si("failed"))
            return SEEN
        """,
        {
            "return 1 / by": (
                "try:\n"
                "        return 1 / by\n"
                "    except Exception:\n"
                '        note.delay("failed")\n'
                "        raise"
            ),
            "echo.apply_async([1], link=after)": "(echo.s(1) | after).delay()",
            ', link_error=note.si("failed")': "",
        },
        [1, "failed"],
    ),
    Sample(
        "members_of_a_task",
        [
            "backend: a converted task has no such attribute; replace this use",
            "pass this one to its decorator, in celery={...}",
        ],
        """
        @app.task
        def note(value): ...

        note.max_retries = 5

        def observe():
            return [note.max_retries, note.backend.get_state("unknown")]
        """,
        {
            "\ndef note": '(celery={"max_retries": 5})\ndef note',
            "note.max_retries = 5": "",
            'note.backend.get_state("unknown")': 'note.AsyncResult("unknown").state',
        },
        [5, "PENDING"],
    ),
]
