"""A Celery program on a Redis that runs no Lua. `test_every_broker.py` has the shared tests."""

import json
import signal
import threading
import time
from contextlib import closing

import pytest
import redis
from kombu.exceptions import OperationalError
from tests import services
from tests.shim.known_tasks import known
from tests.waiting import wait_for

from celery import Celery, chord, group
from celery.backends import redis_transactions
from celery.exceptions import TaskRevokedError
from taskmq import ConfigError
from taskmq.transports.redis import parse
from taskmq_celery.wire.mode import mode_of
from taskmq_celery.wire.redis.claims import Claims, recover
from taskmq_celery.wire.redis.pipelines import Pipelines

NO_LUA = "user default on nopass ~* &* +@all -@scripting"
RENAMED = {"rename-command EVAL": '""', "rename-command EVALSHA": '""'}
CANVAS_TASKS = """
from celery import group

@app.task(name="total")
def total(numbers):
    return sum(numbers)

@app.task(name="fan_out", bind=True)
def fan_out(self):
    return self.replace(group(note.s(1), note.s(2)) | total.s())

@app.task(name="grow", bind=True)
def grow(self):
    self.add_to_chord(note.s(5))
    return 1
"""


def client(url, **settings):
    app = Celery(broker=url, set_as_current=False)
    app.conf.update(settings)
    return closing(app)


@pytest.mark.parametrize("denial", ["acl", "renamed"])
def test_a_program_runs_unchanged(start_service, deploy, denial):
    if denial == "acl":
        server = start_service(services.Redis, users=[NO_LUA.replace("~*", "~shop:*")])
    else:
        server = start_service(services.Redis, RENAMED)
    prefix = {"global_keyprefix": "shop:"}
    site = deploy(server.url, **prefix)
    site.configure(
        f"result_backend={server.url!r}, result_backend_transport_options={prefix}", CANVAS_TASKS
    )
    app, task = site.app, site.app.signature
    note, total = task("note"), task("total")
    revoked = site.send("note", "revoked")
    app.control.revoke(revoked)
    expired = site.send("note", "expired", expires=0.01)
    worker = site.worker("-c", "2", "-E")

    results = {
        (note.clone((1,)) | note.clone()).delay(): 1,
        chord([note.clone((n,)) for n in range(20)], total.clone())(): 190,
        chord([task("grow"), note.clone((2,))], total.clone())(): 8,
        task("fan_out").delay(): 3,
        app.send_task("retry", (0.05,)): None,
        app.send_task("note", ("later",), countdown=0.2): "later",
    }
    assert group(note.clone((n,)) for n in range(3))().get(timeout=60) == [0, 1, 2]
    assert [each.get(timeout=60) for each in results] == list(results.values())
    for task_id in (revoked, expired):
        with pytest.raises(TaskRevokedError):
            app.AsyncResult(task_id).get(timeout=60)
    assert "try 2" in site.notes()
    assert app.control.ping(timeout=60, limit=1)
    with app.connection_for_read() as connection:
        seen = []
        receiver = app.events.Receiver(connection, handlers={"*": seen.append})
        next(seen for _ in receiver.itercapture(timeout=60) if seen)
    assert worker.stop() == 0
    assert not [word for word in ("WARNING", "ERROR", "Traceback") if word in worker.output]
    keys = server.cli("KEYS", "*").split()
    assert all(key.startswith("shop:") and "taskmq.claims" not in key for key in keys)


def test_native_jobs_use_the_store_without_lua(no_lua, capsys):
    native = "@app.engine.task(name='native')\ndef native(text: str): return note(text)\n"
    no_lua.configure("result_backend='rpc://'", native, state=no_lua.url)
    no_lua.worker("-P", "threads")
    note = no_lua.app.signature("note")
    assert chord([note.clone((1,)), note.clone((2,))], note)().get(timeout=60) == [1, 2]
    assert not capsys.readouterr().err
    code = """
        import json, proj
        jobs = [proj.native.call("once").options(key="same").submit() for _ in range(2)]
        print(json.dumps([jobs[0].id == jobs[1].id, jobs[0].get(timeout=60)]))
    """
    assert no_lua.program.ask(code) == [True, "once"]


def test_priorities_and_a_graceful_stop_work(no_lua):
    no_lua.configure("worker_prefetch_multiplier=4")
    for priority in (9, 3, 6):
        no_lua.send("note", priority, priority=priority)
    no_lua.send("block", "first")
    worker = no_lua.worker("-P", "threads")
    no_lua.notes(1)
    assert no_lua.depth() == 0
    worker.send(signal.SIGTERM)
    wait_for(lambda: no_lua.depth() == 3)
    no_lua.unblock()
    assert worker.exit_code() == 0
    no_lua.worker("-P", "solo")
    assert no_lua.notes(5) == ["first", "first done", "3", "6", "9"]


def test_waiting_for_replies_survives_kombus_lock(no_lua, no_lua_server):
    assert no_lua.app.control.ping(timeout=0.1) == []
    assert no_lua_server.cli("EXISTS", "unacked_mutex").strip() == "1"


def test_an_outage_chooses_no_mode(no_lua_server):
    with client(no_lua_server.url, task_publish_retry=False) as app:
        no_lua_server.stop()
        with pytest.raises(OperationalError):
            app.control.purge()
        assert mode_of(app).sends_canvas_messages  # every worker can run messages
        no_lua_server.start()
        wait_for(lambda: mode_of(app).needs_store_without_lua)
        app.send_task("note")
        assert app.control.purge() == 1


def test_the_lua_option_selects_the_mode_without_a_connection():
    nowhere = "redis://127.0.0.1:1"
    with client(f"{nowhere}?lua=off") as app:
        assert mode_of(app).needs_store_without_lua
    with client(nowhere, broker_transport_options={"lua": False}) as app:
        assert mode_of(app).needs_store_without_lua
    with client(f"{nowhere}?lua=on") as app:
        assert mode_of(app).sends_task_messages
        assert mode_of(app).advances_canvases_in_broker
    with client(f"{nowhere}?lua=maybe") as app, pytest.raises(ConfigError, match="on, off or auto"):
        mode_of(app)


def test_modes_share_a_server(redis_url, deploy, native_canvases):
    site = deploy(f"{redis_url}?lua=off")
    site.configure(f"result_backend={site.url!r}")
    with client(redis_url, result_backend=redis_url) as app:
        stored = (known(app, "note", ("stored",)) | known(app, "note")).delay()
        worker = site.worker("-P", "threads")
        assert "were stored with Lua" in worker.output
        with client(redis_url, result_backend=redis_url) as later:
            sent = (known(later, "note", ("sent",)) | known(later, "note")).delay()
            assert sent.get(timeout=60) == "sent"
        site.send("block", "held")
        site.notes(3)
        worker.kill()
        site.unblock()
        deploy(redis_url).configure(f"result_backend={redis_url!r}")
        site.worker("-P", "solo")
        assert stored.get(timeout=60) == "stored"
        wait_for(lambda: "held done" in site.notes())


def test_a_lease_ends_and_a_late_owner_changes_nothing(no_lua_server):
    plain = redis.Redis.from_url(no_lua_server.url)
    messages = [json.dumps({"n": n, "properties": {"delivery_info": {}}}) for n in range(1200)]
    plain.lpush("q", *messages)
    with closing(plain), closing(Pipelines(parse(no_lua_server.url))) as connection:
        claims = Claims("", lease=60)
        slots = [slot for slot, _ in claims.take(connection, {"q": 1100})]
        recover(connection, "")
        assert plain.llen("q") == 100
        plain.delete(f"taskmq.claims:{claims.owner}:lease")
        recover(connection, "")
        claims.rewrite(connection, {slots[0]: "late"})
        claims.release(connection, slots[:5])
        claims.delete(connection, slots[5:])
        found = [json.loads(each) for each in plain.lrange("q", 0, -1)][::-1]
        assert [each["n"] for each in found] == list(range(1200))
        assert found[0]["properties"]["delivery_info"] == {"redelivered": True}
        assert plain.keys() == [b"q"]


def test_a_missing_owner_gets_one_grace_period_for_each_outage(no_lua_server):
    plain = redis.Redis.from_url(no_lua_server.url)
    plain.lpush("q", "message")
    with closing(plain), closing(Pipelines(parse(no_lua_server.url))) as connection:
        claims = Claims("", lease=60)
        key = f"taskmq.claims:{claims.owner}"
        claims.take(connection, {"q": 1})
        for _ in range(2):
            claims.resume(connection)
            plain.delete(f"{key}:lease")
            assert claims.owner in recover(connection, "", lambda: 20)
            assert plain.llen("q") == 0
            plain.pexpire(f"{key}:missed", plain.pttl(f"{key}:missed") - 20_000)
        assert recover(connection, "", lambda: 20) == {}
        assert plain.keys() == [b"q"]


def test_a_worker_keeps_its_task_through_an_outage_longer_than_its_lease(
    no_lua_server, start_service, deploy
):
    proxy = start_service(services.Proxy, no_lua_server)
    site = deploy(proxy.url, lease=6)
    holder = site.worker("-P", "threads")
    site.send("block", "long")
    site.notes(1)
    with closing(redis.Redis.from_url(no_lua_server.url)) as plain:
        proxy.refuse()
        proxy.reset()
        holder.wait_for("Trying again in 6.00 seconds")
        wait_for(lambda: not plain.keys("taskmq.claims:*:lease"))
        with closing(Pipelines(parse(no_lua_server.url))) as connection:
            assert recover(connection, "", lambda: 3)
        proxy.heal()
        wait_for(lambda: not plain.keys("taskmq.claims:*:missed"))
    site.unblock()
    site.notes(2)
    assert holder.stop() == 0
    assert site.notes() == ["long", "long done"]


def test_broken_connections_lose_and_repeat_nothing(no_lua_server, start_service, deploy):
    proxy = start_service(services.Proxy, no_lua_server)
    with client(no_lua_server.url) as app:
        for number in range(1500):
            app.send_task("note", (number,))
    site = deploy(proxy.url)
    worker = site.worker("-P", "threads")
    for count in (100, 500, 900):
        site.notes(count)
        proxy.reset()
        proxy.heal()
    site.notes(1500)
    assert worker.stop() == 0
    assert sorted(map(int, site.notes())) == list(range(1500))


def test_work_continues_after_a_sentinel_failover(start_service, deploy):
    sentinels = start_service(services.SentinelSet)
    for server in sentinels.servers:
        server.cli("ACL", "SETUSER", "default", "-@scripting")
    url = ";".join(f"sentinel://{host}:{port}" for host, port in sentinels.addresses)
    master = {"master_name": sentinels.service_name}
    site = deploy(url, **master)
    site.configure(f"result_backend={url!r}, result_backend_transport_options={master}")
    site.worker("-P", "threads", "-c", "2")
    held = site.app.send_task("block", ("held",))
    site.notes(1)
    sentinels.lose_master()
    note = site.app.signature("note")
    assert chord([note.clone((1,)), note.clone((2,))], note)().get(timeout=60) == [1, 2]
    site.unblock()
    held.get(timeout=60)
    assert site.notes().count("held") == 1


def test_fanout_works_and_messages_of_dead_celery_workers_are_restored(no_lua, no_lua_server):
    no_lua.configure("task_queues=[Queue('celery'), Broadcast('all')]", visibility_timeout=1)
    no_lua.send("note", "unacked")
    with closing(redis.Redis.from_url(no_lua_server.url)) as plain:
        plain.hset("unacked", "tag", json.dumps([json.loads(plain.rpop("celery")), "", "celery"]))
        plain.zadd("unacked_index", {"tag": time.time() - 2})
    no_lua.worker("-P", "solo")
    no_lua.worker("-P", "solo")
    no_lua.send("note", "each", queue="all")
    assert sorted(no_lua.notes(3)) == ["each", "each", "unacked"]


def test_doctor_and_rollback_work_without_lua(no_lua, no_lua_server):
    worker = no_lua.worker("-P", "threads")
    no_lua.send("block", "held")
    no_lua.notes(1)
    doctor = no_lua.program.celery("-A", "proj", "doctor")
    assert doctor.returncode == 0
    assert "RPOPLPUSH" in doctor.stdout
    assert "still running" in no_lua.program.celery("-A", "proj", "rollback").stderr
    worker.kill()
    assert no_lua.program.celery("-A", "proj", "rollback").returncode == 0
    assert no_lua.depth() == 1
    status = no_lua.program.taskmq("status", "--transport", no_lua_server.url)
    status.wait_for(r"celery +1 ")


@pytest.mark.parametrize("ordered", [1, ""])
def test_a_chord_counts_each_part_once_and_has_one_finisher(no_lua_server, ordered):
    keys, finishers = ["j", "t", "s", "d", "g", "c"], []

    def finish(run):
        for part in range(30):
            args = [f"id{part}", f"{part} of run {run}", ordered, part, 60, 60, 60, f"token{run}"]
            if redis_transactions.count_part(plain, keys, args)[3]:
                finishers.append(run)

    with closing(redis.Redis.from_url(no_lua_server.url)) as plain:
        plain.set("s", 30)
        threads = [threading.Thread(target=finish, args=(run,)) for run in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert (plain.zcard if ordered else plain.llen)("j") == 30
        (finisher,) = finishers
        redis_transactions.extend_claim(plain, ["c", "s"], [f"token{finisher}", 5])
        assert plain.ttl("c") <= 5
        redis_transactions.clean_up(plain, ["c", *"jtsd"], ["another", 60])
        assert plain.exists("j")
        redis_transactions.clean_up(plain, ["c", *"jtsd"], [f"token{finisher}", 60])
        finish(9)
        assert (plain.keys(), finishers) == ([b"c"], [finisher])
