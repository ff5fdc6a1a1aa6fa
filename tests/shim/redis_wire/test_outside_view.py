"""What other programs read in Redis and through ``inspect``: entries, counts and leftovers."""

import json
from types import SimpleNamespace

import pytest
import redis
from kombu import Queue
from kombu.exceptions import ContentDisallowed
from tests.waiting import PATIENCE, wait_for

from celery import chord, group
from celery._bridge.engine import engine_for
from celery.exceptions import Ignore
from taskmq import JobState
from taskmq.jobs.failures import describe
from taskmq.records import JobFilter
from taskmq.transport import Ack, DeadLetter, Defer, Release
from taskmq.worker import Worker
from taskmq_celery.message import AWAIT_RESULT_TASK


def project(site, **settings):
    app = site.app(**settings)

    @app.task(name="add", shared=False)
    def add(x, y=0):
        return x + y

    @app.task(name="total", shared=False)
    def total(values):
        return sum(values)

    @app.task(name="start", shared=False)
    def start():
        (add.s(1) | add.s(1) | add.s(1)).delay()

    @app.task(name="become", bind=True, shared=False)
    def become(self):
        return self.replace(add.s(1) | add.s(1))

    return SimpleNamespace(app=app, add=add, total=total, start=start, become=become)


def work(app):
    Worker(engine_for(app, pool="solo"), queues=["celery"], name="w1").run_until_idle(PATIENCE)


def unacked(site, key="unacked"):
    entries = map(json.loads, site.redis.hvals(key))
    return sorted(message["headers"]["id"] for message, _exchange, _queue in entries)


def listed(site):
    return [each["headers"]["id"] for each in site.queued()]


# -- the list


def test_a_ready_step_shows_its_task_and_id(site):
    p = project(site)
    result = chord([p.add.s(1), p.add.s(2)], p.total.s()).delay()
    assert listed(site) == [each.id for each in result.parent.results]
    for entry in site.queued():
        args, kwargs, _ = entry["body"]
        assert (entry["headers"]["task"], args, kwargs) == ("add", [], {})


def test_no_consumer_can_take_a_steps_entry_for_a_task(site):
    p = project(site)
    (p.add.s(1) | p.add.s(1)).delay()
    with p.app.connection_for_read() as connection:
        message = p.app.amqp.queues["celery"](connection).get(accept=["json", "pickle"])
        with pytest.raises(ContentDisallowed):
            message.decode()


def test_steps_start_in_the_order_of_their_entries(site):
    p = project(site)
    chains = [(p.add.s(n) | p.add.s(1)).delay() for n in range(3)]
    expected = [each.parent.id for each in chains] + [each.id for each in chains]
    for position, task_id in enumerate(expected):
        assert listed(site) == expected[position : position + 3]
        (delivery,) = site.reserve(p.app, limit=1)
        assert delivery.job_id == task_id
        site.store(p.app).settle([Ack(delivery)])


def test_a_task_with_a_long_name_leaves_no_malformed_message(site):
    app = site.app()
    task = app.task(name="long" * 300, shared=False)(lambda *_: 1)
    result = (task.s() | task.s()).delay()
    work(app)
    assert result.get(timeout=1) == 1
    assert site.store(app).find(JobFilter(dead=True)) == []


def test_the_entry_of_a_revoked_step_is_dropped_at_its_turn(site):
    p = project(site)
    revoked, other = ((p.add.s(n) | p.add.s(1)).delay() for n in range(2))
    site.store(p.app).revoke([revoked.parent.id])
    work(p.app)
    assert other.get(timeout=1) == 2
    assert site.redis.llen("celery") == 0


def test_steps_follow_a_backlog_that_is_moved_to_another_queue(site):
    p = project(site)
    header = [p.add.s(n).set(queue="old") for n in range(3)]
    results = [chord(header, p.total.s()).delay(), (header[2] | p.add.s(2)).delay()]
    results.append((p.add.s(1) | p.add.s(4)).delay())
    while site.redis.rpoplpush("old", "celery"):
        pass
    work(p.app)
    assert [each.get(timeout=1) for each in results] == [3, 4, 5]
    assert not site.redis.exists("celery", "old", "{taskmq}:placeholders")


@pytest.mark.parametrize("backend", ["kept", "forgotten", "none"])
@pytest.mark.parametrize("how", ["chain", "part", "chain in a header", "added part"])
def test_a_step_hands_an_unknown_task_over_in_a_message(site, how, backend):
    in_store = {"result_backend": None, "broker_transport_options": {"state": site.url}}
    settings = in_store if backend == "none" else {}
    p, ends = project(site, **settings), []
    end = p.app.task(name="end", shared=False)(lambda value: ends.append(value))

    @p.app.task(name="hand_over", bind=True, shared=False)
    def hand_over(self):
        far = p.app.signature("far", [100], queue="other")
        return self.add_to_chord(far) and 0 if how == "added part" else self.replace(far)

    canvas, expected = {
        "chain": (hand_over.s() | p.add.s(1).set(queue="celery"), 101),
        "chain in a header": (chord([p.add.s(2), hand_over.s() | p.add.s(1)], p.total.s()), 103),
    }.get(how, (chord([p.add.s(2), hand_over.s()], p.total.s()), 102))
    (canvas | end.s()).delay()
    work(p.app)
    (message,) = site.queued("other")
    assert message["body"][0] == [100]

    other = site.app(**settings)
    other.task(name="far", shared=False)(lambda value: value)
    Worker(engine_for(other, pool="solo"), queues=["other"], name="w2").run_until_idle(PATIENCE)
    if backend == "forgotten":
        other.AsyncResult(message["headers"]["id"]).forget()
    assert wait_for(lambda: work(p.app) or ends, "the canvas") == [expected]


@pytest.mark.parametrize("has_next_step", [False, True])
def test_another_service_needs_only_the_queue_of_the_task_after_its_own(site, has_next_step):
    p = project(site)

    @p.app.task(name="hand_over", bind=True, shared=False)
    def hand_over(self):
        return self.replace(p.app.signature("far", [100], queue="other"))

    part, body = hand_over.s(), p.total.s().set(queue="celery" if has_next_step else "after")
    part.link(p.add.s(0).set(queue="other"))
    result = chord([part | p.add.s(1).set(queue="after") if has_next_step else part], body).delay()
    work(p.app)
    waiters = site.store(p.app).find(JobFilter(task=AWAIT_RESULT_TASK))
    assert [job.queue for job in waiters] == ["after"]
    queues = [Queue(name, routing_key=name) for name in ("other", "after")]
    other = site.app(
        task_queues=queues, task_default_queue="other", task_create_missing_queues=False
    )
    other.task(name="far", shared=False)(lambda value: value)
    Worker(engine_for(other, pool="solo"), queues=["other"], name="w2").run_until_idle(PATIENCE)
    for queue in ["after", "celery"] if has_next_step else ["after"]:
        Worker(engine_for(p.app, pool="solo"), queues=[queue], name="w3").run_until_idle(PATIENCE)
    assert result.get(timeout=1) == 100 + has_next_step


def test_a_purge_and_inspect_pass_over_a_chords_waiter(site):
    site.tasks("""
        @app.task(name="hand_over", bind=True)
        def hand_over(self):
            return self.replace(app.signature("far", queue="other"))
    """)
    site.worker()
    p = project(site)
    hand_over = p.app.task(name="hand_over", shared=False)(lambda: None)
    mark = p.app.task(name="mark", shared=False)(lambda text: None)
    result = chord([hand_over.s()], mark.s()).delay()
    waiters = JobFilter(task=AWAIT_RESULT_TASK, states=(JobState.QUEUED,))
    wait_for(
        lambda: any(job.visible_at > job.enqueued_at + 1 for job in site.store(p.app).find(waiters))
    )
    assert [*p.app.control.inspect(limit=1, timeout=PATIENCE).scheduled().values()] == [[]]
    assert p.app.control.purge() == 0
    other = site.app()
    other.task(name="far", shared=False)(lambda: 100)
    Worker(engine_for(other, pool="solo"), queues=["other"], name="w2").run_until_idle(PATIENCE)
    assert result.get(timeout=PATIENCE) == [100]


def test_a_chain_hands_an_unknown_task_over_without_a_result_backend(site):
    p = project(site, result_backend=None)

    @p.app.task(name="hand_over", bind=True, shared=False)
    def hand_over(self):
        return self.replace(p.app.signature("far", [100], queue="other"))

    (hand_over.s() | p.add.s(1)).delay()
    work(p.app)
    (message,) = site.queued("other")
    args, _, embedded = message["body"]
    assert (args, [step["task"] for step in embedded["chain"]]) == ([100], ["add"])


def test_a_delayed_part_of_a_chord_can_add_further_parts(site):
    p = project(site)

    @p.app.task(name="crawl", bind=True, shared=False)
    def crawl(self, pages):
        if pages > 1:
            self.add_to_chord(crawl.s(pages - 1).set(countdown=0.01))
        return pages

    result = chord([crawl.s(3), p.add.s(10)])(p.total.s())
    wait_for(lambda: work(p.app) or result.ready(), "the chord")
    assert result.get(timeout=1) == 16


def test_a_later_step_in_a_message_keeps_its_tasks_priority(site):
    p = project(site, task_compression="gzip")
    urgent = p.app.task(name="urgent", queue="next", priority=6, shared=False)(lambda value: value)
    (p.add.s(1) | urgent.s()).delay()
    work(p.app)
    assert site.redis.llen("next\x06\x166") == 1


# -- unacked


def test_the_entry_of_a_delayed_task_has_its_message(site):
    p = project(site)
    p.add.apply_async([1, 2], countdown=600)
    (sent,) = site.redis.lrange("celery", 0, -1)
    large = p.add.apply_async(["x" * 5000], countdown=600)
    site.reserve(p.app)
    entries = {
        entry[0]["headers"]["id"]: entry for entry in map(json.loads, site.redis.hvals("unacked"))
    }
    placeholder, *route = entries.pop(large.id)
    assert list(entries.values()) == [[json.loads(sent), *route]]
    assert route == ["", "celery"]
    assert placeholder["properties"]["delivery_info"]["routing_key"] == "celery"
    assert len(json.dumps(placeholder)) < 1000


def test_taken_tasks_count_as_unacked_until_they_end(site):
    p = project(site)
    delayed, plain, failing = p.add.apply_async([1], countdown=600), p.add.delay(1), p.add.delay(2)
    step = (p.add.s(1) | p.add.s(1)).delay().parent
    taken = {each.job_id: each for each in site.reserve(p.app)}
    assert unacked(site) == sorted([delayed.id, plain.id, failing.id, step.id])
    assert site.redis.llen("celery") == 0
    assert not site.redis.exists("unacked_index")  # kombu restores only what is listed there

    store = site.store(p.app)
    dead = DeadLetter(taken[failing.id], "error", describe(ValueError()))
    store.settle([Release(taken[plain.id]), dead, Ack(taken[step.id])])
    assert (unacked(site), site.redis.llen("celery")) == ([delayed.id], 2)
    store.revoke([delayed.id])
    assert unacked(site) == []


def test_a_step_that_outlives_the_last_worker_counts_only_in_the_list(site):
    p = project(site)
    (p.add.s(1) | p.add.s(1)).delay()
    store = site.store(p.app)
    store.listen(["celery"]).close()
    store.settle([Defer(site.reserve(p.app)[0], 600)])
    assert (site.redis.llen("celery"), site.redis.hlen("unacked")) == (0, 1)
    store.deregister("w")
    assert (site.redis.llen("celery"), site.redis.hlen("unacked")) == (1, 0)


def test_a_task_that_no_worker_can_run_is_not_unacked(site):
    app = site.app()
    app.send_task("unknown")
    (delivery,) = site.reserve(app)
    site.store(app).settle([Defer(delivery, 60, "unknown_task", 3600)])
    assert unacked(site) == []


@pytest.mark.parametrize(
    ("options", "key"),
    [
        ({"global_keyprefix": "a:", "unacked_key": "held"}, "a:held"),
        ({"ack_emulation": False}, None),
    ],
)
def test_unacked_follows_the_transport_options(site, options, key):
    app = site.app(broker_transport_options=options)
    sent = app.send_task("add")
    site.reserve(app)
    assert not site.redis.exists("unacked")
    assert key is None or unacked(site, key) == [sent.id]


def test_maintenance_removes_only_its_own_stale_entries(site):
    app = site.app()
    sent = app.send_task("add")
    site.reserve(app)
    stale = {f"taskmq:ended-on-an-earlier-release-{n}": "[]" for n in range(2000)}
    site.redis.hset("unacked", mapping={**stale, "a-celery-workers-tag": "[]"})
    for _ in range(40):
        site.store(app).maintain(100)
    assert set(site.redis.hkeys("unacked")) == {
        b"a-celery-workers-tag",
        f"taskmq:{sent.id}".encode(),
    }


def test_tasks_run_although_redis_refuses_unacked(site):
    p = project(site)
    site.redis.set("unacked", "a string")
    result = (p.add.s(1) | p.add.s(1)).delay()
    work(p.app)
    site.store(p.app).maintain()
    assert result.get(timeout=1) == 2
    with pytest.raises(redis.ResponseError):
        site.redis.hlen("unacked")


# -- what stays


@pytest.mark.parametrize("backend", ["redis", "file", "ignored"])
def test_finished_canvases_leave_no_job(site, tmp_path, backend):
    settings = {
        "redis": {},
        "file": {"result_backend": f"file://{tmp_path}"},
        "ignored": {"task_ignore_result": True},
    }
    p = project(site, taskmq_recent_successes=0, **settings[backend])
    results = [
        (p.add.s(1) | p.add.si(5) | p.add.s(1)).delay(),
        (p.add.s(1) | group(p.add.s(1), p.add.s(3)) | p.total.s()).delay(),
    ]
    p.become.delay()
    work(p.app)
    site.store(p.app).maintain()
    assert site.store(p.app).find(JobFilter()) == []
    assert site.redis.hlen("unacked") == 0
    if backend != "ignored":
        assert [each.get(timeout=1) for each in results] == [6, 6]


@pytest.mark.parametrize("ignored", [False, True])
def test_a_step_without_a_result_still_adds_its_part(site, ignored):
    p = project(site, taskmq_recent_successes=0)

    @p.app.task(name="grow", bind=True, shared=False, ignore_result=ignored)
    def grow(self):
        self.add_to_chord(p.add.s(5))

    result = chord([p.add.s(1), grow.s()])(p.add.s([]))
    work(p.app)
    assert result.get(timeout=1) == [1, None, 5]


def test_an_ignored_step_leaves_no_later_steps(site):
    p = project(site)

    @p.app.task(name="stop", shared=False)
    def stop():
        raise Ignore

    result = (stop.s() | p.add.s("large") | p.add.s("larger")).delay()
    work(p.app)
    site.store(p.app).maintain()
    assert site.store(p.app).find(JobFilter()) == []
    assert result.state == "PENDING"


def test_the_steps_after_a_failure_count_towards_the_budget_of_dead_letters(site):
    p = project(site, taskmq_dead_letter_bytes="200K")
    results = [(p.add.s(1, "a") | p.add.s(1) | p.add.s("x" * 30_000)).delay() for _ in range(10)]
    work(p.app)
    assert {each.state for each in results} == {"FAILURE"}
    kept = site.store(p.app).find(JobFilter(dead=True))
    assert 0 < len(kept) < 4
    soon = int(site.redis.time()[0]) + 60
    assert site.redis.zcount("{taskmq}:finished", soon, "+inf") == 2 * len(kept)


def test_a_large_result_is_not_kept_among_the_recent_successes(site):
    p = project(site)
    small, large = p.add.delay("a", "b"), p.add.delay("a" * 10_000, "b")
    work(p.app)
    assert [each.id for each in site.store(p.app).find(JobFilter())] == [small.id]
    assert len(large.get(timeout=1)) == 10_001


# -- the result graph


def test_a_tasks_child_is_the_first_step_of_its_canvas(site):
    p = project(site)
    result = p.start.delay()
    work(p.app)
    values = [value for _, value in p.app.AsyncResult(result.id).collect(timeout=1)]
    assert values == [None, 1, 2, 3]


def test_children_lead_through_a_step_that_was_replaced(site):
    p = project(site)
    last = (p.become.s() | p.add.s(10)).delay()
    work(p.app)
    assert [each.id for each in p.app.AsyncResult(last.parent.id).children] == [last.id]


@pytest.mark.parametrize("settings", [{}, {"taskmq_wire": "celery"}], ids=["native", "messages"])
def test_a_chords_body_has_the_group_id_of_its_header(site, settings):
    p = project(site, **settings)
    body = p.app.task(name="body", bind=True, shared=False)(lambda self, _: self.request.group)
    result = chord([p.add.s(1), p.add.s(2)])(body.s())
    work(p.app)
    assert result.get(timeout=1) == result.parent.id


def test_revoking_a_tasks_children_stops_its_canvas(site):
    p = project(site)
    p.app.conf.task_routes = {"add": {"queue": "math"}}
    result = p.start.delay()
    work(p.app)
    (child,) = p.app.AsyncResult(result.id).children
    child.revoke()
    assert site.reserve(p.app, queues=["math"]) == []


# -- inspect


def test_each_delayed_task_is_scheduled_on_one_worker(site):
    first = site.worker("-P", "solo", "-n", "a@here")
    app = site.app()
    sent = [app.send_task("mark", ["early"], countdown=600).id for _ in range(3)]
    wait_for(lambda: site.redis.hlen("unacked") == 3, "the first worker to take its tasks")
    for name in "bc":
        site.worker("-P", "solo", "-n", f"{name}@here")

    def scheduled(workers):
        replies = app.control.inspect(timeout=PATIENCE, limit=workers).scheduled()
        return {name: sorted(x["request"]["id"] for x in found) for name, found in replies.items()}

    assert scheduled(3) == {"a@here": sorted(sent), "b@here": [], "c@here": []}
    first.kill()
    assert scheduled(2) == {"b@here": sorted(sent), "c@here": []}
