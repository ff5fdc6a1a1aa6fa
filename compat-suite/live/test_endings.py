"""Each way a task ends, as each observer sees it."""

import pytest

ENDINGS = [
    "success",
    "failure",
    "retry",
    "ignore",
    "reject",
    "expiry",
    "revoke",
    "terminate",
    "soft_limit",
    "hard_limit",
    "exit",
    "killed",
    "failed_predecessor",
]
OBSERVERS = ["row", "signals", "events", "errbacks", "task_hooks", "request_hooks"]


@pytest.fixture(scope="module")
def observed(observe):
    return observe("endings")


@pytest.mark.parametrize("observer", OBSERVERS)
@pytest.mark.parametrize("ending", ENDINGS)
def test_ending(observed, on_celery, ending, observer):
    expected = on_celery("endings")[ending].get(observer, [])
    assert normalized(observed[ending].get(observer, []), ending) == normalized(expected, ending)


def normalized(seen, ending):
    """Without two faults of Celery 5.7.0: it reports a hard limit twice, and its event for a dead
    child names a wrapper instead of the error."""
    if isinstance(seen, str):
        return seen
    error = "TimeLimitExceeded" if ending == "hard_limit" else "WorkerLostError"
    seen = [each.replace("ExceptionWithTraceback", error) for each in seen]
    return sorted(set(seen)) if ending == "hard_limit" else seen
