"""Retries in each form, and time limits."""

from tests.last_step.situation import Named, observed

observed(
    "retry_default_count",
    """
    @app.task(bind=True)
    def by_hand(self):
        note("by hand", self.request.retries)
        try:
            raise OSError("down")
        except OSError as error:
            raise self.retry(exc=error, countdown=0)

    @app.task(autoretry_for=(OSError,), default_retry_delay=0)
    def automatic():
        note("automatic")
        raise OSError("down")

    @app.task(autoretry_for=(OSError,), default_retry_delay=0)
    def other_error():
        note("other error")
        raise KeyError("k")

    @app.task(autoretry_for=(Exception,), dont_autoretry_for=(KeyError,), default_retry_delay=0)
    def excepted():
        note("excepted")
        raise KeyError("k")

    @app.task(max_retries=5)
    def never_asks():
        note("never asks")
        raise OSError("down")

    def observe():
        ids = {
            "by hand": by_hand.delay().id,
            "automatic": automatic.delay().id,
            "other error": other_error.delay().id,
            "excepted": excepted.delay().id,
            "never asks": never_asks.delay().id,
        }
        return {key: [outcome(each), notes(key)] for key, each in ids.items()}
    """,
)

observed(
    "retry_limits",
    """
    @app.task(bind=True, max_retries=0)
    def none_allowed(self):
        note("none allowed")
        raise self.retry(exc=OSError(), countdown=0)

    @app.task(bind=True, max_retries=None)
    def unlimited(self):
        note("unlimited")
        if self.request.retries < 12:
            raise self.retry(countdown=0)

    @app.task(bind=True)
    def in_the_call(self):
        note("in the call")
        self.retry(exc=OSError(), countdown=0, max_retries=5)

    @app.task(autoretry_for=(OSError,), retry_kwargs={"max_retries": 1, "countdown": 0})
    def in_kwargs():
        note("in kwargs")
        raise OSError()

    @app.task(autoretry_for=(OSError,), retry_kwargs={"max_retries": None, "countdown": 0})
    def none_in_kwargs():
        note("none in kwargs")
        if len(notes("none in kwargs")) < 10:
            raise OSError()

    def observe():
        ids = {
            "none allowed": none_allowed.delay().id,
            "unlimited": unlimited.delay().id,
            "in the call": in_the_call.delay().id,
            "in kwargs": in_kwargs.delay().id,
            "none in kwargs": none_in_kwargs.delay().id,
        }
        return {key: [outcome(each), len(notes(key))] for key, each in ids.items()}
    """,
)

observed(
    "retry_limit_from_a_variable",
    """
    LIMIT = int(os.environ["LIMIT"]) if "LIMIT" in os.environ else None

    @app.task(autoretry_for=(OSError,), max_retries=LIMIT, default_retry_delay=0)
    def flaky():
        note("run")
        if len(notes("run")) < 7:
            raise OSError()

    def observe():
        return {"outcome": outcome(flaky.delay().id), "runs": len(notes("run"))}
    """,
)

observed(
    "retry_exhausted",
    """
    from celery.exceptions import MaxRetriesExceededError

    @app.task(bind=True, max_retries=1)
    def without_error(self):
        raise self.retry(countdown=0)

    @app.task(bind=True, max_retries=1)
    def inside_a_handler(self):
        try:
            raise OSError()
        except OSError:
            raise self.retry(countdown=0)

    @app.task(bind=True, max_retries=2)
    def gives_up(self):
        try:
            self.retry(countdown=0)
        except MaxRetriesExceededError:
            return f"gave up after {self.request.retries}"

    def observe():
        return {
            "without error": outcome(without_error.delay().id),
            "inside a handler": outcome(inside_a_handler.delay().id),
            "gives up": outcome(gives_up.delay().id),
        }
    """,
)

observed(
    "retry_delays",
    """
    def failing(key):
        note(key, time.time())
        raise OSError()

    @app.task(autoretry_for=(OSError,))
    def default():
        failing("default")

    @app.task(autoretry_for=(OSError,), retry_backoff=0)
    def no_backoff():
        failing("no backoff")

    @app.task(autoretry_for=(OSError,), retry_backoff=True, retry_jitter=False)
    def doubling():
        failing("doubling")

    @app.task(autoretry_for=(OSError,), retry_backoff=0.1, retry_jitter=False)
    def fraction():
        failing("fraction")

    @app.task(autoretry_for=(OSError,), retry_backoff=2, retry_backoff_max=3, retry_jitter=False)
    def capped():
        failing("capped")

    @app.task(bind=True, max_retries=1)
    def negative(self):
        note("negative", time.time())
        raise self.retry(exc=OSError(), countdown=-5)

    def observe():
        waiting = default.delay().id
        no_backoff.delay()
        doubling.delay()
        fraction.delay()
        negative.delay()
        outcome(capped.delay().id)
        found = {"waiting": state(waiting)}
        for key in ("default", "no backoff", "doubling", "fraction", "capped", "negative"):
            times = notes(key)
            found[key] = [int(two - one + 0.1) for one, two in zip(times, times[1:])]
        return found
    """,
    worker="-c 4",
)

observed(
    "retry_keeps_the_request",
    """
    @app.task(bind=True)
    def twice(self, value, key=None):
        note("run", [self.request.id, value, key])
        if not self.request.retries:
            value["token"] = "changed"
            raise self.retry(countdown=0)
        return self.request.retries

    @app.task(bind=True)
    def expiring(self):
        note("expiring")
        raise self.retry(countdown=5)

    @app.task(bind=True, acks_late=False)
    def acknowledged_early(self):
        if not self.request.retries:
            raise self.retry(countdown=0)
        return "retried"

    def observe():
        job_id = twice.delay({}, key=1).id
        return {
            "outcome": outcome(job_id),
            "runs": [[each[0] == job_id, *each[1:]] for each in notes("run")],
            "acknowledged early": outcome(acknowledged_early.delay().id),
            "expiring": [outcome(expiring.apply_async(expires=3).id), len(notes("expiring"))],
        }
    """,
)

observed(
    "retry_with_progress_in_an_argument",
    """
    @app.task(bind=True, max_retries=None)
    def send_each(self, left):
        note("sent", left.pop(0))
        if left and len(notes("sent")) < 6:
            raise self.retry(countdown=0)

    def observe():
        return {"outcome": outcome(send_each.delay([1, 2, 3]).id), "sent": notes("sent")}
    """,
)

observed(
    "retry_in_a_direct_call",
    """
    @app.task(bind=True)
    def by_hand(self):
        note("by hand", [self.request.id, self.request.retries])
        try:
            raise OSError("down")
        except OSError as error:
            raise self.retry(exc=error, countdown=0)

    @app.task(autoretry_for=(OSError,), default_retry_delay=0)
    def automatic():
        note("automatic")
        raise OSError("down")

    @app.task
    def outer():
        try:
            by_hand()
        except OSError:
            return "caught"

    def observe():
        found = {}
        try:
            by_hand()
        except BaseException as error:
            found["by hand"] = [type(error).__name__, notes("by hand")]
        try:
            automatic()
        except BaseException as error:
            found["automatic"] = [type(error).__name__, len(notes("automatic"))]
        return {**found, "in another task": [outcome(outer.delay().id), notes("by hand")[1:]]}
    """,
)

observed(
    "retry_with_new_arguments",
    """
    @app.task(bind=True)
    def count(self, left):
        if left:
            raise self.retry(args=[left - 1], countdown=0)
        return "done"

    def observe():
        return {"outcome": outcome(count.delay(2).id)}
    """,
)

observed(
    "reject_without_requeue",
    """
    from celery.exceptions import Reject

    @app.task(acks_late=True)
    def refuses():
        note("run")
        raise Reject("bad", requeue=False)

    def observe():
        return {"outcome": outcome(refuses.delay().id, 4), "runs": len(notes("run"))}
    """,
    fixed_in_5_7=("outcome",),
)

observed(
    "ignore_exception",
    """
    from celery.exceptions import Ignore

    @app.task
    def ignores():
        raise Ignore()

    def observe():
        return {"outcome": outcome(ignores.delay().id, 3)}
    """,
    held_back_by="TMQ190",
)

observed(
    "soft_time_limit",
    """
    @app.task(soft_time_limit=1)
    def uncaught():
        time.sleep(20)

    @app.task(soft_time_limit=1, time_limit=10)
    def caught():
        try:
            time.sleep(20)
        except SoftTimeLimitExceeded:
            return "cleaned up"

    @app.task(soft_time_limit=1, autoretry_for=(Exception,), max_retries=1, default_retry_delay=0)
    def retried():
        note("retried")
        time.sleep(20)

    @app.task
    def sleeps():
        time.sleep(20)

    def observe():
        ids = {
            "uncaught": uncaught.delay().id,
            "caught": caught.delay().id,
            "retried": retried.delay().id,
            "in the call": sleeps.apply_async(soft_time_limit=1).id,
        }
        return {key: [outcome(each), len(notes(key))] for key, each in ids.items()}
    """,
)

observed(
    "hard_time_limit",
    """
    @app.task(time_limit=1)
    def plain():
        note("plain")
        time.sleep(20)

    @app.task(time_limit=1, autoretry_for=(Exception,), default_retry_delay=0)
    def automatic():
        note("automatic")
        time.sleep(20)

    @app.task(time_limit=1, acks_late=True, reject_on_worker_lost=True)
    def late():
        note("late")
        time.sleep(20)

    @app.task(autoretry_for=(Exception,), default_retry_delay=0)
    def sleeps():
        note("in the call")
        time.sleep(20)

    def observe():
        ids = {
            "plain": plain.delay().id,
            "automatic": automatic.delay().id,
            "late": late.delay().id,
            "in the call": sleeps.apply_async(time_limit=1).id,
        }
        return {key: [outcome(each, 40), len(notes(key))] for key, each in ids.items()}
    """,
)

observed(
    "time_limits_of_the_app",
    """
    @app.task(autoretry_for=(Exception,), default_retry_delay=0)
    def stubborn():
        note("stubborn")
        while True:
            try:
                time.sleep(20)
            except SoftTimeLimitExceeded:
                pass

    @app.task(time_limit=20)
    def longer_hard_limit():
        time.sleep(10)

    @app.task(soft_time_limit=20)
    def longer_soft_limit():
        time.sleep(10)

    def send_longer_soft_limit():
        try:
            return outcome(longer_soft_limit.delay().id)
        except ValueError:
            return "refused"

    def observe():
        return {
            "longer hard limit": outcome(longer_hard_limit.delay().id),
            "longer soft limit": send_longer_soft_limit(),
            "stubborn": [outcome(stubborn.delay().id, 40), len(notes("stubborn"))],
        }
    """,
    settings="app.conf.update(task_soft_time_limit=1, task_time_limit=3)\n",
    named={"longer soft limit": Named("a soft limit above", "FAILURE: hard time limit")},
)

observed(
    "time_limits_that_are_equal",
    """
    @app.task(soft_time_limit=30, time_limit=30)
    def quick():
        return 1

    def observe():
        return {"outcome": outcome(quick.delay().id)}
    """,
)

for pool in ("solo", "threads"):
    observed(
        f"time_limits_in_the_{pool}_pool",
        """
        @app.task(soft_time_limit=1, time_limit=2)
        def slow():
            time.sleep(3)
            return "finished"

        def observe():
            return {"outcome": outcome(slow.delay().id)}
        """,
        worker=f"-P {pool}",
    )
