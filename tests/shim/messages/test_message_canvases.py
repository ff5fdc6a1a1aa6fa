"""Canvases in Celery's messages, with each way of joining a chord."""

import pytest

from celery import Celery, chord, group

EVERYTHING = "show(compare(WITHOUT_CHORDS | WITH_CHORDS))"
JOINS = [("redis", "redis"), ("rabbitmq", "django-db"), ("rabbitmq", "file")]


@pytest.mark.parametrize(("broker", "backend"), JOINS)
def test_canvases_give_their_results(deploy, broker, backend):
    deployment = deploy(broker, backend, taskmq_wire="celery")
    deployment.worker()
    actual, expected = deployment.ask("""
        one = echo.s(1)
        beyond_celery = {
            "added part": (lambda: chord([grow.s(2), one], echo.s()), [2, 1, 20]),
            "fan-out in header": (lambda: chord([one | pair(), one], echo.s()), [[2, 3], 1]),
            "ignored part": (lambda: chord([echo.s(2).set(ignore_result=True), one], total.s()), 3),
            "failed inner chord": (
                lambda: chord([chord([fail.s(), one], echo.s()), one], echo.s() | echo.s()),
                "ChordError",
            ),
        }
        show(compare(WITHOUT_CHORDS | WITH_CHORDS | beyond_celery))
    """)
    assert actual == expected


@pytest.mark.parametrize(("broker", "backend"), [("redis", "sqlite"), ("rabbitmq", "sqlite")])
def test_backends_that_cannot_count_keep_native_chords(deploy, broker, backend):
    deployment = deploy(broker, backend)
    deployment.worker()
    actual, expected = deployment.ask(EVERYTHING)
    assert actual == expected


def test_a_group_from_a_generator_waits_for_tasks_still_in_the_queue(redis_url):
    with Celery(broker=redis_url, backend=redis_url, set_as_current=False) as app:
        result = group((app.signature("queued") for _ in range(3)), app=app).delay()
        unfinished = list(enumerate(result))

        def finish_one():
            if unfinished:
                value, member = unfinished.pop()
                app.backend.mark_as_done(member.id, value)

        assert result.get(timeout=60, on_interval=finish_one) == [0, 1, 2]


def test_a_header_from_a_generator_is_read_one_task_ahead(redis_url, redis_server):
    published = []

    def header():
        for _ in range(5):
            published.append(int(redis_server.cli("LLEN", "celery")))
            yield app.signature("part")

    with Celery(broker=redis_url, backend=redis_url, set_as_current=False) as app:
        app.conf.taskmq_wire = "celery"
        chord(header(), app.signature("body"))()
    assert published == [0, 0, 1, 2, 3]


def test_protocol_1_carries_chains_as_links(deploy):
    deployment = deploy("redis", "redis", taskmq_wire="celery", task_protocol=1)
    deployment.worker()
    assert deployment.ask("show(outcome(WITH_CHORDS['two chords'][0]().delay()))") == 14


@pytest.mark.extended
def test_a_deployment_can_run_the_real_celery(deploy, real_celery):
    code = "import celery; show(celery.__file__)"
    deployment = deploy("redis", "redis")
    assert deployment.ask(code, real_celery).startswith(str(real_celery))
    assert not deployment.ask(code).startswith(str(real_celery))


@pytest.mark.extended_cases("redis-redis-celery", "redis-redis-shim", "rabbitmq-rpc-*")
@pytest.mark.parametrize(
    ("broker", "backend", "workers"),
    [
        # CI mixes the workers on all servers. Each kind runs alone on Redis.
        pytest.param(*servers, workers, marks=() if in_ci else pytest.mark.extended)
        for servers in [*JOINS, ("rabbitmq", "rpc"), ("redis", "rpc")]
        for workers in ("celery", "shim", "celery shim")
        for in_ci in [" " in workers or servers == ("redis", "redis")]
    ],
)
def test_celery_and_shim_run_each_others_canvases(deploy, real_celery, broker, backend, workers):
    folders = {"celery": real_celery, "shim": None}
    deployment = deploy(broker, backend, taskmq_wire="celery")
    for name in workers.split():
        deployment.worker("-c", "1", celery=folders[name])
    code = "show(compare(WITHOUT_CHORDS))" if backend == "rpc" else EVERYTHING
    for client in folders.keys() - {workers}:
        actual, expected = deployment.ask(code, folders[client])
        assert actual == expected, client
