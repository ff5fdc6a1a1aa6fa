"""Which queue a task goes to, and which queues a worker consumes."""

from tests.last_step.situation import Named, observed, situation

observed(
    "worker_without_queues_option",
    """
    @app.task(queue="mail")
    def mail():
        note("echo", "task option")

    @app.task
    def routed():
        note("echo", "route")

    def observe():
        mail.delay()
        routed.delay()
        echo.apply_async(["call option"], queue="other")
        echo.delay("default")
        return {"ran": notes("echo", 2, 4)}
    """,
    settings='app.conf.task_routes = {"jobs.routed": {"queue": "routed"}}\n',
)

observed(
    "default_queue_setting",
    """
    def observe():
        echo.apply_async(["celery"], queue="celery")
        echo.apply_async(["named"], queue="shop")
        echo.delay("default")
        return {"ran": sorted(notes("echo", 3, 4))}
    """,
    settings='app.conf.task_default_queue = "shop"\n',
)


@situation(
    """
    @app.task(name="mail.send.now")
    def exact():
        note("ran", "name before pattern")

    @app.task(name="mail.send.later")
    def pattern(key="first pattern"):
        note("ran", key)

    @app.task(name="mail.own", queue="own")
    def own(key="task option"):
        note("ran", key)

    @app.task(bind=True, name="mail.again")
    def again(self):
        if not self.request.retries:
            raise self.retry(countdown=0)
        note("ran", "retry")

    def send():
        exact.delay()
        pattern.delay()
        own.delay()
        own.apply_async(["call option"], queue="call")
        again.apply_async(queue="call")
        chain(echo.si(), pattern.si("in a chain")).delay()
    """,
    settings="""
    app.conf.task_routes = {
        "mail.*": {"queue": "wide"},
        "mail.send.*": {"queue": "narrow"},
        "mail.send.now": {"queue": "exact"},
    }
    """,
    worker="-c 1 -Q QUEUES",
)
def route_precedence(site):
    site.call("send")
    procfile, found = site.root / "Procfile", {}
    template = procfile.read_text()
    for queues, count in {"call": 2, "own": 1, "exact": 1, "celery,wide": 2}.items():
        before = len(site.notes("ran"))
        procfile.write_text(template.replace("QUEUES", queues))
        worker = site.start()
        site.notes("ran", before + count, 5)
        worker.stop()
        found[queues] = sorted(site.notes("ran")[before:])
    return found


observed(
    "unusual_names",
    """
    @app.task(name="Send the daily report: v2/beta")
    def spaced():
        return 1

    def observe():
        return {
            "task": outcome(spaced.delay().id),
            "queue": outcome(echo.apply_async([1], queue="{shop}:high/1").id),
            # taskmq-migrate: ignore[TMQ142]
            "id": outcome(echo.apply_async([1], task_id="order 1/{a}:" + "x" * 200).id),
        }
    """,
    worker="-c 1 -Q 'celery,{shop}:high/1'",
)


@situation(
    """
    def send():
        for _ in range(40):
            echo.apply_async(["first"], queue="first")
        echo.apply_async(["second"], queue="second")
    """,
    worker="-c 1 -Q first,second",
)
def queues_take_turns(site):
    site.call("send")
    site.start()
    return {"second is not starved": site.notes("echo", 41).index("second") < 20}


observed(
    "declared_queues",
    """
    def observe():
        return {"outcome": outcome(echo.apply_async([1], queue="mail").id, 5)}
    """,
    settings="""
    from kombu import Queue

    app.conf.task_queues = (Queue("celery"), Queue("mail"))
    """,
)

observed(
    "missing_queues_are_refused",
    """
    def observe():
        try:
            echo.apply_async([1], queue="typo")
        except Exception:
            return {"sent": False}
        return {"sent": True}
    """,
    settings="app.conf.task_create_missing_queues = False\n",
    named={"sent": Named("an undeclared queue", True)},
)
