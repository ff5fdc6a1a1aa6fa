"""A canvas on Redis is a native workflow only if everything about it is on the allow-list."""

import pytest
from kombu import Queue

from celery import chord, group, signals
from celery._bridge.publishing.route import Form
from celery.backends.redis import RedisBackend
from celery.canvas import allow_list
from celery.canvas.route import route_of_canvas
from taskmq.base.celery.settings import SETTINGS


def tasks_of(app, **options):
    @app.task(name="add", shared=False, **options)
    def add(x, y=0):
        return x + y

    app.finalize()
    return add


def route(canvas, **options):
    return route_of_canvas(canvas.app, canvas, options)


def assert_in_messages(canvas, reason, **options):
    found = route(canvas, **options)
    assert found.form is Form.MESSAGE
    assert reason in found.reason


def test_ordinary_chains_and_chords_are_native(site):
    app = site.app(
        task_routes={"add": {"queue": "math"}},
        task_acks_late=True,
        task_time_limit=30,
        task_serializer="json",
        result_extended=True,
        worker_send_task_events=True,
    )
    add = tasks_of(app, bind=False, rate_limit="10/s", max_retries=7)
    for canvas in (
        (add.s(1) | add.si(2).set(queue="other", priority=3)).on_error(add.si(0)),
        chord([add.s(n) for n in range(3)], add.s()),
        chord((add.s(n) for n in range(3)), add.s()),
        add.s(1) | group(add.s(1), add.s(2)) | add.s(),
    ):
        assert route(canvas).form is Form.JOB


@pytest.mark.parametrize(
    "setting",
    [
        {"task_compression": "gzip"},
        {"result_compression": "gzip"},
        {"task_serializer": "pickle"},
        {"result_serializer": "pickle"},
        {"task_protocol": 1},
        {"task_send_sent_event": True},
        {"task_inherit_parent_priority": True},
    ],
    ids=lambda setting: next(iter(setting)),
)
def test_an_unlisted_setting_selects_messages(site, setting):
    add = tasks_of(site.app(**setting))
    assert_in_messages(add.s(1) | add.s(2), next(iter(setting)))


@pytest.mark.parametrize(
    "option",
    [
        {"compression": "gzip"},
        {"countdown": 5},
        {"expires": 5},
        {"add_to_parent": False},
        {"headers": {"tenant": "a"}},
        {"routing_key": "other"},
        {"serializer": "pickle"},
        {"queue": Queue("other")},
        {"nobody_thought_of_this": 1},
    ],
    ids=lambda option: next(iter(option)),
)
def test_an_unlisted_option_selects_messages_wherever_it_is_set(site, option):
    add, name = tasks_of(site.app()), next(iter(option))
    odd = add.s(1).set(**option)
    assert_in_messages(add.s(1) | add.s(2), name, **option)
    assert_in_messages(add.s(1) | odd, name)
    assert_in_messages(chord([add.s(1), add.s(1) | odd], add.s()), name)
    assert_in_messages(chord([add.s(1), add.s(2)], odd), name)
    assert_in_messages(add.s(1) | add.s(2).set(link=odd), name)
    routed = tasks_of(site.app(task_routes={"a*": option}))
    assert_in_messages(routed.s(1) | routed.s(2), name)


@pytest.mark.parametrize(
    "option", [{"compression": "gzip"}, {"trail": False}, {"Strategy": "other:strategy"}]
)
def test_an_unlisted_task_attribute_selects_messages(site, option):
    add = tasks_of(site.app(), **option)
    assert_in_messages(add.s(1) | add.s(2), next(iter(option)))


def test_a_task_that_is_known_only_by_name_is_left_to_the_workers_routes(site):
    app = site.app()
    (tasks_of(app).s(1) | app.signature("elsewhere")).delay()
    (message,) = site.queued()
    (following,) = message["body"][2]["chain"]
    assert following["task"] == "elsewhere"
    assert "queue" not in following["options"]


def test_a_publish_receiver_sees_a_real_message(site):
    def stamp(properties, **_):
        properties["published_at"] = 12.5

    add = tasks_of(site.app())
    signals.before_task_publish.connect(stamp)
    try:
        chord([add.s(1), add.s(2)], add.s()).delay()
    finally:
        signals.before_task_publish.disconnect(stamp)
    assert [each["properties"]["published_at"] for each in site.queued()] == [12.5, 12.5]


class LenientBackend(RedisBackend):
    def on_chord_part_return(self, request, state, result, **options):
        return super().on_chord_part_return(request, "SUCCESS", result, **options)


def test_an_apps_own_chord_code_selects_messages(site):
    add = tasks_of(site.app(result_backend=f"{__name__}:LenientBackend+{site.url}"))
    assert_in_messages(chord([add.s(1), add.s(2)], add.s()), "on_chord_part_return")

    app = site.app()
    app.task(name="celery.chord_unlock", shared=False, lazy=False)(lambda *_, **__: None)
    add = tasks_of(app)
    assert_in_messages(chord([add.s(1), add.s(2)], add.s()), "celery.chord_unlock")


@pytest.mark.parametrize("backend", [None, "rpc://"])
def test_a_chord_that_the_backend_cannot_join_is_refused(site, backend):
    add = tasks_of(site.app(result_backend=backend))
    pair = group(add.s(1), add.s(2))
    for canvas in (pair | add.s(), add.s(1) | pair | add.s(), group(add.s(1), pair | add.s())):
        with pytest.raises(NotImplementedError, match="chords"):
            canvas.delay()
    assert site.reserve(add.app) == []
    chord([], add.s()).delay()
    assert len(site.reserve(add.app)) == 1


def test_every_listed_prefix_names_a_setting():
    for prefix in allow_list.SETTING_PREFIXES:
        assert any(name.startswith(prefix) for name in SETTINGS), prefix
