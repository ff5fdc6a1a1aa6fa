"""Job stores beside a broker: named ones, and those that were used when none was named."""

import socket
from contextlib import closing

import pytest
from kombu.exceptions import OperationalError
from tests.servers import fresh_name
from tests.waiting import wait_for

from celery import Celery, chord
from taskmq_celery.wire.broker.admin import BrokerAdmin
from taskmq_celery.wire.broker.drivers.rabbitmq import admin

pytestmark = pytest.mark.filterwarnings("ignore:The ``noload`` loader")  # in kombu's models

NATIVE = "taskmq_wire='native'"


@pytest.mark.parametrize("site", ["rabbit", "sql"], indirect=True)
def test_native_jobs_are_drained_beside_messages(site):
    site.configure(f"{NATIVE}, result_backend='rpc://'")
    task_id = site.send("note", "job")
    site.configure("result_backend='rpc://'")
    site.send("note", "message")
    site.worker()
    assert sorted(site.notes(2)) == ["job", "message"]
    assert site.app.AsyncResult(task_id).get(timeout=60) == "job"


def test_a_named_store_is_served_beside_messages(rabbit, tmp_path):
    rabbit.send("note", "message")
    rabbit.configure(state=f"sqlite:///{tmp_path}/named.db")
    task_id = rabbit.send("note", "job")
    assert rabbit.transport.stats(["celery"])[0].ready == 2
    assert rabbit.transport.get([task_id])[0] is not None
    rabbit.worker()
    assert sorted(rabbit.notes(2)) == ["job", "message"]


def test_a_named_store_does_not_bypass_tls(rabbit, tmp_path):
    rabbit.configure("broker_use_ssl=True", state=f"sqlite:///{tmp_path}/named.db")
    with pytest.raises(OperationalError):  # this server has no TLS
        rabbit.send("note", 1, retry=False)


def test_jobs_of_another_vhost_on_the_result_server_stay(rabbit, rabbitmq_server, redis_url):
    backend, own, ids = f"result_backend={redis_url!r}", rabbit.url, {}
    for name, url in [("theirs", rabbitmq_server.create_vhost(fresh_name())), ("ours", own)]:
        rabbit.url = url
        rabbit.configure(f"{NATIVE}, {backend}")
        ids[name] = rabbit.send("note", name)
    rabbit.configure(backend)
    worker = rabbit.worker()
    wait_for(lambda: f"such as {ids['theirs']}" in worker.output)
    assert rabbit.notes() == ["ours"]
    assert rabbit.app.control.purge() == 0


def test_tasks_run_while_the_former_store_is_down(rabbit, redis_url):
    rabbit.configure(f"{NATIVE}, result_backend={redis_url!r}")
    rabbit.send("note", "job")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        rabbit.configure(f"result_backend='redis://127.0.0.1:{closed.getsockname()[1]}'")
        rabbit.worker()
        rabbit.send("note", "message", ignore_result=True)
        assert rabbit.notes(1) == ["message"]


def test_a_running_worker_notices_the_fallback_store(rabbit, capsys):
    rabbit.configure("result_backend='rpc://'")
    rabbit.worker()
    header = [rabbit.app.signature("note", [number]) for number in (1, 2)]
    result = chord(header, rabbit.app.signature("note"), app=rabbit.app).delay()
    assert result.get(timeout=60) == [1, 2]
    assert "cannot travel in Celery messages" in capsys.readouterr().err


@pytest.mark.real_start
def test_a_sqla_url_works_without_sqlalchemy(sql):
    sql.configure(code="import sys; sys.modules['sqlalchemy'] = None")
    sql.program.ask("import proj; proj.note.delay('stored'); print(1)")
    sql.worker()
    assert sql.notes(1) == ["stored"]


def test_the_check_for_a_former_store_keeps_no_connection(proxy, monkeypatch):
    monkeypatch.setattr(admin, "IDLE_TIMEOUT", 3600)
    app = Celery(broker=proxy.url, set_as_current=False)
    with app, closing(BrokerAdmin(app)) as broker, broker.driver() as driver:
        assert not driver.has_exchange("taskmq")
        accepted = proxy.accepted
        assert not driver.has_exchange("taskmq")
        assert proxy.accepted == accepted + 1, "the first connection was kept"
        wait_for(lambda: not proxy.connections, "the connection to close")
