"""Messages, retries, due jobs, workflow steps and native jobs share one queue fairly."""

import pytest
from tests.waiting import wait_for

from taskmq.envelope import VERSION, Envelope, seal
from taskmq.records import Failure
from taskmq.transport import MAX_BATCH_BYTES, Ack, Defer, Release, RetryLater

pytestmark = pytest.mark.integration

FAILURE = Failure(type="builtins.ValueError", message="not yet")


def send(app, *task_ids, **options):
    for each in task_ids:
        app.send_task("mark", [each], task_id=each, **options)


def drain(site, app, limit):
    order = []
    while deliveries := site.reserve(app, limit):
        order += [each.job_id for each in deliveries]
        site.store(app).settle([Ack(each) for each in deliveries])
    return "".join(order)


def retry_first(site, app, delay=0.0):
    (first,) = site.reserve(app, 1)
    site.store(app).settle([RetryLater(first, delay, FAILURE)])


def test_a_retry_runs_after_earlier_messages_and_before_later_ones(site):
    app = site.app()
    send(app, *"abc")
    retry_first(site, app)
    send(app, *"de")
    assert drain(site, app, 1) == "bcade"
    assert site.redis.keys("{taskmq}:behind:*") == []


def test_a_requeued_message_stays_ahead_of_a_retry(site):
    app = site.app()
    send(app, *"abc")
    first, second = site.reserve(app, 2)
    site.store(app).settle([RetryLater(first, 0.0, FAILURE), Release(second)])
    send(app, "d")
    assert drain(site, app, 1) == "bcad"


def test_a_retry_whose_turn_has_passed_runs_when_it_is_due(site):
    app = site.app()
    send(app, *"ab")
    retry_first(site, app, delay=600)
    send(app, *"cd")
    assert drain(site, app, 1) == "bcd"
    assert site.store(app).stats(["celery"])[0].delayed == 1


@pytest.mark.parametrize("later", ["", "e"])
def test_a_retry_does_not_wait_for_messages_that_others_have_taken(site, later):
    app = site.app()
    send(app, *"abcd")
    retry_first(site, app)
    site.redis.delete("celery")
    send(app, *later)
    assert drain(site, app, 1) == f"a{later}"


def test_a_retry_that_waits_for_its_turn_can_be_revoked_and_purged(site):
    app = site.app()
    send(app, *"abc")
    retry_first(site, app)
    retry_first(site, app)
    assert site.store(app).revoke(["a"]) == [True]
    assert site.store(app).purge("celery") == 2
    send(app, "d")
    assert drain(site, app, 1) == "d"


def test_a_task_that_releases_itself_goes_to_the_back_too(site):
    app = site.app()
    send(app, *"abc")
    site.store(app).settle([Defer(site.reserve(app, 1)[0], 0.0, behind=True)])
    assert drain(site, app, 1) == "bca"


def test_native_jobs_and_messages_alternate(site):
    app = site.app()
    send(app, *"abc")
    jobs = [Envelope(v=VERSION, id=name, task="native", queue="celery") for name in "12345"]
    site.store(app).enqueue([seal(each, 1000) for each in jobs])
    assert drain(site, app, 1) == "1a2b3c45"


def test_large_messages_are_taken_a_few_at_a_time(site):
    app = site.app()
    for _ in range(6):
        app.send_task("mark", ["x" * (MAX_BATCH_BYTES // 2)])
    assert [len(site.reserve(app)) for _ in range(4)] == [2, 2, 2, 0]


def test_retrying_tasks_do_not_starve_the_task_that_they_wait_for(site):
    site.tasks("""
        @app.task(name="poll", bind=True, max_retries=None)
        def poll(self):
            if not os.path.exists("notes") or not os.path.getsize("notes"):
                raise self.retry(countdown=0)
            note("poll")
    """)
    app = site.app()
    for _ in range(5):
        app.send_task("poll")
    send(app, "import")
    site.worker()
    assert site.notes(6) == ["import", *["poll"] * 5]


@pytest.mark.parametrize("acks_late", [None, False])
def test_a_rate_limited_backlog_keeps_its_order_and_follows_a_new_limit(site, acks_late):
    site.tasks(f"""
        @app.task(name="limited", rate_limit="1/h", acks_late={acks_late})
        def limited(number):
            note(number)
    """)
    app = site.app()
    for number in range(40):
        app.send_task("limited", [number])
    send(app, "free")
    site.worker()
    assert site.notes(2) == ["0", "free"]
    wait_for(lambda: app.control.rate_limit("limited", "100/s", reply=True, limit=1))
    assert site.notes(41)[2:] == [str(number) for number in range(1, 40)]
