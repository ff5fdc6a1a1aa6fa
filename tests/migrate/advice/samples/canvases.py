"""Advice about signatures and canvases."""

from tests.migrate.advice.sample import Sample

SAMPLES = [
    Sample(
        "signatures_from_elsewhere",
        [
            "build it and call its delay() or apply_async() in one function",
            "write task.s(...), and call chain, group or chord directly",
        ],
        """
        from celery import chain
        from celery.canvas import Signature

        def first():
            step = chain(echo.s(1), echo.s())
            return step

        def observe(args=(4,)):
            make = echo.si
            return [
                first().delay().get(),
                chain(first(), echo.si(2)).delay().get(),
                make(3).delay().get(),
                echo.signature(args, countdown=0).delay().get(),
                Signature("jobs.echo", [5]).delay().get(),
            ]
        """,
        {
            "from celery.canvas import Signature": "",
            "return step": "return step.delay().get()",
            "first().delay().get()": "first()",
            "make = echo.si": "",
            "make(3)": "echo.si(3)",
            "first(), ": "echo.s(1), ",
            'Signature("jobs.echo", [5])': "echo.s(5)",
        },
        [1, 2, 3, 4, 5],
    ),
    Sample(
        "links_and_global_canvases",
        [
            "build it in the function that sends it",
            "write chain(...), or use the task's on_failure",
        ],
        """
        from celery import chain

        FLOW = chain(echo.s(1), echo.s())

        def observe():
            first = echo.s(2)
            first.link(echo.s())
            return first.delay().get()
        """,
        {
            "FLOW = chain(echo.s(1), echo.s())": "",
            "first.link(echo.s())": "flow = chain(first, echo.s())",
            "first.delay()": "flow.delay()",
        },
        2,
    ),
    Sample(
        "signatures_of_other_tasks",
        ["call it from a task of your own", "write chain(...): those of a converted app have no |"],
        """
        from celery import chain

        def unused():
            from vendor import mail

            chain(echo.s(1), mail.s()).delay()

        def observe(task=echo):
            return (task.s(1) | task.s()).delay().get()
        """,
        {
            "mail.s()": "forward.s()",
            "def unused():": "@app.task\ndef forward(value): ...\n\ndef unused():",
            "(task.s(1) | task.s())": "chain(task.s(1), task.s())",
        },
        1,
    ),
    Sample(
        "uses_of_a_canvas",
        [
            "give them to its tasks",
            "call it on task.s(...) directly",
            "write group(task.s(value) for value in values), which runs one job for each value",
        ],
        """
        from celery import chain

        def observe():
            third = echo.s(3)
            third.set(countdown=0)
            return [
                chain(echo.s(), echo.s()).delay(1).get(),
                echo.s(2)(),
                (third | echo.s()).delay().get(),
                echo.map([4, 5]).delay().get(),
                chain(echo.s(6), echo.s()).apply().get(),
            ]
        """,
        {
            "chain\n": "chain, group\n",
            "echo.s(3)\n    third.set(countdown=0)": "echo.s(3).set(countdown=0)",
            "chain(echo.s(), echo.s()).delay(1)": "chain(echo.s(1), echo.s()).delay()",
            "echo.map([4, 5])": "group(echo.s(value) for value in [4, 5])",
            ".apply()": ".delay()",
        },
        [1, 2, 3, [4, 5], 6],
    ),
    Sample(
        "nested_groups",
        [
            (
                "write chain(...) with a task that returns its argument "
                "between two groups, and after a "
                "member's last group"
            )
        ],
        """
        from celery import chain, group

        def observe():
            inner = group(echo.s(1) | group(echo.s(), echo.s()), echo.s(2))
            both = group(echo.s(3), echo.s(4)) | group(echo.s() for _ in range(2))
            return [inner.delay().get(), both.delay().get()]
        """,
        {
            "group(echo.s(), echo.s())": "group(echo.s(), echo.s()) | echo.s()",
            "both = ": "both = chain(",
            "echo.s(4)) |": "echo.s(4)), echo.s(),",
            "range(2))": "range(2)))",
        },
        [[[1, 1], 2], [[3, 4], [3, 4]]],
        worker=True,
    ),
]
