"""Retry, limit and acknowledgement options keep the meaning that Celery gives them."""

import pytest
from tests.migrate.tools import migrate

HEAD = "from celery import shared_task\n\nUNLIMITED = None\nHALF = 0.5\n\n\n"


def policy(options, settings=""):
    files = {"tasks.py": f"{HEAD}@shared_task({options})\ndef work(): ...\n"}
    files["conf.py"] = f"import celery\n{settings}"
    text = migrate(files, to="native", only=("TMQ110",)).files["tasks.py"]
    namespace = {"__name__": "tasks"}
    exec(text, namespace)  # noqa: S102  # written by the test
    return namespace["work"].policy


@pytest.mark.parametrize(
    ("options", "attempts"),
    [
        ("max_retries=None", None),
        ("max_retries=UNLIMITED", None),
        ("max_retries=None if HALF > 1 else 2", 3),
        ("retry_kwargs={'max_retries': None}", 4),
        ("retry_kwargs={'max_retries': None}, max_retries=7", 8),
        ("retry_kwargs={'max_retries': UNLIMITED}, max_retries=7", 8),
        ("retry_kwargs={'max_retries': 1}, max_retries=None", 2),
    ],
)
def test_none_is_unlimited_only_as_the_tasks_own_limit(options, attempts):
    assert policy(f"autoretry_for=(OSError,), {options}").retry.max_attempts == attempts


@pytest.mark.parametrize(
    ("backoff", "delays"), [("0", [180, 180]), ("0.1", [1, 2]), ("HALF", [1, 2]), ("2.9", [2, 4])]
)
def test_a_backoff_factor_is_a_whole_number_and_zero_is_no_backoff(backoff, delays):
    retry = policy(f"autoretry_for=(OSError,), retry_backoff={backoff}, retry_jitter=False").retry
    assert [retry.delay_after(attempt, OSError()) for attempt in (1, 2)] == delays


@pytest.mark.parametrize(
    ("options", "settings", "expected"),
    [
        ("acks_late=True, reject_on_worker_lost=True", "", True),
        ("reject_on_worker_lost=True", "CELERY_TASK_ACKS_LATE = True\n", True),
        ("acks_late=True", "CELERY_TASK_REJECT_ON_WORKER_LOST = True\n", True),
        ("acks_late=True", "", None),
        ("reject_on_worker_lost=True", "", None),
    ],
)
def test_a_crash_is_redelivered_only_with_both_of_celerys_options(options, settings, expected):
    assert policy(options, settings).redeliver_on_crash is expected


def test_time_limits_may_be_equal_and_a_larger_soft_one_is_marked():
    assert policy("soft_time_limit=5, time_limit=5").timeout == 5
    files = {"tasks.py": f"{HEAD}@shared_task(soft_time_limit=6, time_limit=5)\ndef work(): ...\n"}
    assert "must not exceed" in migrate(files, to="native", only=("TMQ110",)).text


@pytest.mark.parametrize(
    ("given", "rate"), [("10/m", "10/m"), ("0.5/s", "30/m"), ("1.5/h", "36/d"), ("0/m", None)]
)
def test_a_rate_becomes_a_whole_number_of_jobs(given, rate):
    assert policy(f"rate_limit={given!r}").rate_limit == rate


def test_a_time_limit_that_is_zero_at_run_time_is_no_limit():
    made = policy("soft_time_limit=HALF.imag, time_limit=HALF.real")
    assert (made.timeout, made.hard_timeout) == (None, 0.5)
