"""What happens when another library no longer has a private name that we use."""

import logging
import sys
from types import SimpleNamespace

import pytest
from kombu import Connection
from kombu.exceptions import OperationalError
from kombu.serialization import registry
from kombu.transport import filesystem, memory, redis, virtual
from redis.connection import Connection as RedisConnection

from celery import Celery
from celery._bridge.app.kombu_filesystem import hide_unfinished_files
from celery._bridge.publishing.message_publishing import as_operational_error
from celery.concurrency import prefork
from taskmq.base import warn_once
from taskmq.base.drivers import django_private
from taskmq.base.imports import Library
from taskmq.errors import ConfigError
from taskmq_celery import gcs_private, gevent_private, kombu_private, redis_private

pytestmark = pytest.mark.unit

EXTRAS = {
    kombu_private.can_follow_failovers: (redis.MultiChannelPoller, "_register_LISTEN"),
    kombu_private.can_push_once: (redis.Channel, "_q_for_pri"),
    kombu_private.can_choose_protocol: (redis.Channel, "_connparams"),
    kombu_private.can_bind_without_lua: (redis.Channel, "_queue_bind"),
    kombu_private.can_show_memory_queues: (memory.Channel, "_purge"),
    kombu_private.can_hide_unfinished_files: (filesystem.Channel, "_put"),
}


@pytest.fixture
def warnings(caplog, monkeypatch):
    monkeypatch.setattr(warn_once, "warned", {})
    caplog.set_level(logging.WARNING, "taskmq.mistakes")
    return lambda: caplog.messages


def remove(monkeypatch, kind, name):
    for base in kind.__mro__:
        if name in vars(base):
            monkeypatch.delattr(base, name)


@pytest.mark.parametrize("is_available", EXTRAS, ids=lambda each: each.__name__)
def test_an_extra_is_turned_off_with_one_warning(is_available, monkeypatch, warnings):
    assert is_available()
    assert warnings() == []
    kind, name = EXTRAS[is_available]
    remove(monkeypatch, kind, name)
    assert [is_available(), is_available()] == [False, False]
    [warning] = warnings()
    assert f"is turned off. The installed kombu lacks {name}," in warning
    assert "pip install 'kombu==" in warning


def test_a_class_has_the_attributes_that_a_constructor_sets(warnings):
    class Base:
        def __init__(self):
            self._sockets = {}

    class Poller(Base):
        pass

    library = Library("poller", "poller<2")
    assert library.supports("Polling", (Poller, "_sockets"))
    assert not library.supports("Polling", (Poller, "_renamed"))
    assert not library.supports("Polling", (None, "_sockets"))  # the class itself is gone


@pytest.mark.parametrize(
    ("function", "arguments", "library"),
    [
        (kombu_private.broadcast, (), "kombu"),
        (kombu_private.encoders, (), "kombu"),
        (kombu_private.kafka_consumer, ("queue",), "kombu"),
        (kombu_private.take_message, ("queue",), "kombu"),
        (gevent_private.semaphore_of, (), "gevent"),
        (django_private.row_shape, (), "django"),
    ],
)
def test_a_needed_name_gives_the_version_to_install(function, arguments, library):
    with pytest.raises(ConfigError, match=rf"lacks _\w+, .* pip install '{library}[=<]"):
        function(object(), *arguments)


def test_a_store_refuses_a_kombu_that_would_not_call_its_channel(monkeypatch):
    remove(monkeypatch, virtual.Channel, "_purge")
    with pytest.raises(ConfigError, match="lacks _purge"):
        kombu_private.require_channel_hooks(virtual.Channel)


def test_a_broadcast_gives_the_version_to_install(monkeypatch):
    with Celery(broker="memory://", set_as_current=False) as app:
        remove(monkeypatch, type(app.control.mailbox), "_broadcast")
        with pytest.raises(ConfigError, match="kombu lacks _broadcast"):
            app.control.broadcast("custom")


def test_iterating_a_select_gives_the_version_to_install(monkeypatch):
    from sqlalchemy import Select, literal, select

    from taskmq.steps.queries.sqlalchemy import select_query

    statement = select(literal(1))
    remove(monkeypatch, Select, "_limit")
    with pytest.raises(ConfigError, match=r"lacks _limit, .* pip install 'sqlalchemy=="):
        select_query(statement, object())


def test_the_filesystem_channel_gets_no_method_that_kombu_does_not_call(monkeypatch, warnings):
    remove(monkeypatch, filesystem.Channel, "_put")
    kind = type("Channel", (filesystem.Channel,), {})
    hide_unfinished_files(kind)
    assert not hasattr(kind, "_put")
    assert len(warnings()) == 1


def test_json_goes_through_kombu_if_its_functions_are_not_known(warnings, monkeypatch):
    assert kombu_private.has_default_json()
    monkeypatch.delattr(registry, "_decoders")
    assert not kombu_private.has_default_json()
    assert len(warnings()) == 1


def test_a_child_sends_its_shutdown_signal_without_billiards_exit_method(monkeypatch, warnings):
    ended = []
    monkeypatch.setitem(sys.modules, "billiard.pool", SimpleNamespace(Worker=object))
    monkeypatch.setattr(prefork, "process_destructor", lambda pid, code: ended.append(code))
    prefork.end_child(3)
    assert ended == [3]
    assert len(warnings()) == 1


def test_the_other_extras_do_without(warnings):
    connection = RedisConnection(host="127.0.0.1", port=1)  # never connected
    assert redis_private.socket_of(connection) is None
    assert warnings() == []
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(connection, "_sock")
        assert redis_private.socket_of(connection) is None
    assert gcs_private.http_sessions(object()) == []
    assert not django_private.is_from_test_case(object())
    assert len(warnings()) == 3


def test_only_recoverable_errors_become_operational_errors():
    connection = Connection("amqp://127.0.0.1:1")  # never connected
    with pytest.raises(OperationalError, match="reset") as raised, as_operational_error(connection):
        raise ConnectionResetError("reset")
    assert isinstance(raised.value.__cause__, ConnectionResetError)
    for error in (ValueError("bad"), OperationalError("already translated")):
        with pytest.raises(type(error)) as raised, as_operational_error(connection):
            raise error
        assert raised.value is error
