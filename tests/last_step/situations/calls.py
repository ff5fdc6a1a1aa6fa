"""Options of a call, revocation, rate limits and eager mode."""

from tests.last_step.situation import Named, observed, situation

observed(
    "countdown_and_eta",
    """
    @app.task
    def is_on_time(due):
        return 0 <= time.time() - due < 2

    def observe():
        outcome(send_echo())
        later = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=3)
        ids = {
            "countdown": is_on_time.apply_async([time.time() + 3], countdown=3).id,
            "zero": is_on_time.apply_async([time.time()], countdown=0).id,
            "eta": is_on_time.apply_async([later.timestamp()], eta=later).id,
        }
        return {key: outcome(each) for key, each in ids.items()}
    """,
)

observed(
    "countdown_in_the_past",
    """
    def observe():
        past = datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(hours=1)
        seconds = (past - datetime.datetime.now(datetime.timezone.utc)).total_seconds()
        return {
            "eta": outcome(echo.apply_async([1], eta=past).id),
            "countdown": outcome(echo.apply_async([2], countdown=seconds).id),
        }
    """,
)

observed(
    "naive_eta",
    """
    def observe():
        return {"outcome": outcome(echo.apply_async([1], eta=datetime.datetime.utcnow()).id)}
    """,
)

observed(
    "link_and_a_task_from_a_dict",
    """
    @app.task
    def quiet(value):
        return value

    def observe():
        fail.apply_async(link=echo.si("never"))
        quiet.apply_async(["linked"], link=echo.s())
        linked = notes("echo", 1)
        chosen = {"a": echo}["a"].apply_async([1], countdown=0)
        return {"linked": linked, "chosen": outcome(chosen.id)}
    """,
)


@situation(
    """
    @app.task(expires=1)
    def short_lived():
        note("echo", "option")

    def send():
        soon = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=1)
        ids = {
            "seconds": echo.apply_async([1], expires=1).id,
            "datetime": echo.apply_async([2], expires=soon).id,
            "task option": short_lived.delay().id,
            "in time": echo.apply_async([3], expires=100).id,
        }
        time.sleep(1)
        return ids
    """
)
def expires(site):
    ids = site.call("send")
    site.start()
    return {key: site.call("outcome", each) for key, each in ids.items()} | {
        "ran": site.notes("echo")
    }


for name, options in {
    "in_the_past": "expires=past",
    "negative": "expires=-len('later')",
    "zero": "expires=len('')",
    "before_the_countdown": "countdown=3, expires=1",
}.items():
    observed(
        f"expires_{name}",
        f"""
    def observe():
        past = datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(hours=1)
        return {{"outcome": outcome(echo.apply_async([1], {options}).id)}}
    """,
    )


@situation(
    """
    def send():
        echo.apply_async([9], priority=9)
        echo.apply_async([6], priority=6)
        echo.apply_async(["none"])
        echo.apply_async([3], priority=3)
        echo.apply_async([0], priority=0)
    """,
    worker="-c 1",
)
def priority_order(site):
    site.call("send")
    site.start()
    return {"order": site.notes("echo", 5)}


@situation(
    """
    def send():
        echo.apply_async([5], priority=5)
        echo.apply_async([4], priority=4)
        echo.apply_async([1], priority=1)
        echo.apply_async([0], priority=0)
    """,
    worker="-c 1",
    named={"order": Named("each priority", [0, 1, 4, 5])},
)
def priority_between_steps(site):
    site.call("send")
    site.start()
    return {"order": site.notes("echo", 4)}


observed(
    "priority_from_a_variable",
    """
    def send(priority):
        return outcome(echo.apply_async([priority], priority=priority).id)

    def observe():
        return {str(each): send(each) for each in (0, 9, 10, 255, None)}
    """,
)


@situation(
    """
    def send():
        for number in range(30):
            echo.delay(number)
    """,
    worker="-c 1",
)
def order_of_a_backlog(site):
    site.call("send")
    site.start()
    return {"order": site.notes("echo", 30)}


observed(
    "rate_limit",
    """
    @app.task(rate_limit="60/m")
    def limited(number):
        note("limited", [number, time.time()])

    def observe():
        for number in range(6):
            limited.delay(number)
        other = outcome(send_echo(1))
        early = len(notes("limited")) < 4
        numbers, times = zip(*notes("limited", 6))
        return {
            "other tasks pass": [other, early],
            "order": numbers,
            "is spread out": 4 < times[-1] - times[0] < 7,
        }
    """,
)

observed(
    "revoke",
    """
    def observe():
        delayed = echo.apply_async(["delayed"], countdown=3)
        delayed.revoke()
        running, killed = block.delay("running"), block.delay("killed")
        notes("begun", 2)
        running.revoke()
        app.control.revoke(killed.id, terminate=True)
        found = {"delayed": outcome(delayed.id), "terminated": outcome(killed.id)}
        open_gate("running")
        open_gate("killed")
        found["finished"] = notes("finished", 2, 3)
        found["running"] = outcome(running.id)
        done = echo.delay("done")
        outcome(done.id)
        done.revoke()
        time.sleep(1)
        found |= {"done": outcome(done.id), "ran": notes("echo")}
        return {**found, "starts": len(notes("begun"))}
    """,
)

observed(
    "revoke_before_sending",
    """
    def observe():
        app.control.revoke("order-1")
        time.sleep(2)
        return {"outcome": outcome(echo.apply_async([1], task_id="order-1").id)}
    """,
    held_back_by="TMQ142",
)

observed(
    "task_id_used_again",
    """
    def observe():
        # taskmq-migrate: ignore[TMQ142]
        outcome(echo.apply_async(["first"], task_id="report").id)
        # taskmq-migrate: ignore[TMQ142]
        echo.apply_async(["after it finished"], task_id="report")
        notes("echo", 2, 5)
        # taskmq-migrate: ignore[TMQ142]
        echo.apply_async(["one of two"], task_id="twice", countdown=1)
        # taskmq-migrate: ignore[TMQ142]
        echo.apply_async(["two of two"], task_id="twice", countdown=2)
        return {"ran": notes("echo", 4, 8)}
    """,
)

observed(
    "arguments_do_not_fit",
    """
    def observe():
        found = {}
        try:
            echo.delay(1, 2)
        except TypeError:
            found["when sent"] = "TypeError"
        try:
            found["in a chain"] = outcome(chain(echo.s(1), echo.s(2)).delay().id, 10)
        except TypeError:
            found["in a chain"] = "TypeError when sent"
        return found
    """,
    named={"in a chain": Named("a step's wrong arguments", "TypeError when sent")},
)


@situation(
    """
    def send():
        return app.send_task("jobs.removed", args=[1]).id
    """
)
def unknown_task_name(site):
    site.start()
    outcome = site.call("outcome", site.call("send"), 10)
    return {
        "state": outcome.split(":")[0],
        "next task": site.call("outcome", site.call("send_echo")),
    }


@situation(
    """
    @app.task(name="jobs.old_name")
    def renamed():
        return 1

    def send():
        return renamed.delay().id
    """
)
def task_missing_in_the_worker(site):
    job_id = site.call("send")
    site.edit("jobs.py", "old_name", "new_name")
    site.start()
    return {"state": site.call("outcome", job_id, 10).split(":")[0]}


EAGER = """
    @app.task(bind=True, max_retries=2)
    def flaky(self):
        note("flaky")
        raise self.retry(exc=OSError(), countdown=100)

    class Reporting(app.Task):
        def on_failure(self, exc, task_id, args, kwargs, einfo):
            note("on_failure")

    @app.task(base=Reporting)
    def reported():
        raise OSError

    @app.task
    def outer():
        echo.delay("inner")
        note("echo", "outer")

    def attempt(send):
        try:
            return send()
        except Exception as error:
            return f"raised {type(error).__name__} when sent"

    def success():
        result = echo.delay((1, 2))
        return [result.state, repr(result.get())]

    def failure():
        result = fail.delay()
        return [result.state, repr(result.result)]

    def retried():
        result = flaky.delay()
        return [result.state, len(notes("flaky"))]

    def observe():
        outer.delay()
        echo.apply_async(["later"], countdown=100)
        attempt(lambda: reported.delay().id)
        return {
            "on_failure calls": len(notes("on_failure")),
            "order": notes("echo"),
            "success": attempt(success),
            "failure": attempt(failure),
            "retried": attempt(retried),
            "chain": chain(echo.s(1), echo.s()).delay().get(),
            # taskmq-migrate: ignore[TMQ130]
            "chord": chord([echo.s(1), echo.s(2)], echo.s()).delay().get(),
        }
"""


@situation(EAGER, settings="app.conf.task_always_eager = True\n")
def eager_mode(site):
    return site.call("observe")


@situation(
    EAGER,
    settings="app.conf.update(task_always_eager=True, task_eager_propagates=True)\n",
    held_back_by="TMQ102",
)
def eager_mode_that_propagates(site):
    return site.call("observe")


@situation(
    """
    def observe():
        done, failed = echo.apply(args=[(1, 2)]), fail.apply()
        return {
            "success": [done.state, repr(done.get())],
            "failure": [failed.state, repr(failed.result)],
        }
    """
)
def apply_in_the_caller(site):
    return site.call("observe")


observed(
    "rate_limit_spellings",
    """
    @app.task(rate_limit="0.5/s")
    def fraction():
        note("fraction")

    @app.task(rate_limit="0/m")
    def zero():
        note("zero")

    @app.task(rate_limit="2/h")
    def hourly():
        note("hourly")

    def observe():
        for _ in range(3):
            fraction.delay()
            zero.delay()
            hourly.delay()
        return {key: len(notes(key, 3, 6)) for key in ("fraction", "zero", "hourly")}
    """,
)

observed(
    "request_fields",
    """
    @app.task(bind=True, max_retries=2)
    def describe(self):
        return [self.name, len(self.request.id), self.request.retries, self.max_retries]

    def observe():
        return {"outcome": outcome(describe.delay().id)}
    """,
)

observed(
    "zero_as_a_time_limit",
    """
    def send(seconds):
        return outcome(echo.apply_async([1], time_limit=seconds, soft_time_limit=seconds).id)

    def observe():
        return {"zero": send(0), "None": send(None)}
    """,
)
