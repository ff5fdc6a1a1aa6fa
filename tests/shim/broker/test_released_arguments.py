"""A finished task's arguments are freed without the garbage collector.

The collector runs after a number of allocations, whatever their size, so a reference cycle would
let large arguments pile up. Retries are left out: as in Celery, `Retry` refers to itself.
"""

import pytest

SIZE = 100_000
PROBE = f"""
import gc, inspect
from celery import signals
from celery.exceptions import Ignore
from taskmq.transport import Delivery

gc.disable()

def is_large(value):
    return type(value) is Delivery or (type(value) in (str, bytes) and len(value) >= {SIZE})

def note_garbage():
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    found, parts = set(), gc.garbage
    for _ in range(3):  # containers of plain values are not tracked, so not listed
        parts = gc.get_referents(*parts)
        found |= {{id(part) for part in parts if is_large(part)}}
        parts = [part for part in parts if not gc.is_tracked(part)]
    frames = [each.f_code.co_name for each in gc.garbage if inspect.isframe(each)]
    note(f"garbage: {{(len(found), frames) if found else None}}")

app.task(name="note_garbage")(note_garbage)
signals.worker_shutting_down.connect(lambda **_: note_garbage(), weak=False)

@app.task(name="end")
def end(how, large):
    block(how)  # long enough for the main process to record it as running
    if how == "failure":
        raise ValueError(how)
    if how == "reject":
        raise Reject(requeue=False)
    if how == "ignore":
        raise Ignore
"""


@pytest.fixture
def redis(redis_url, deploy):
    return deploy(redis_url)


@pytest.mark.pairs("broker", "pool")
@pytest.mark.parametrize("broker", ["redis", "rabbit", "no_lua", "sqs"])
@pytest.mark.parametrize("pool", ["prefork", "threads", "solo", "gevent", "asyncio"])
def test_no_cycle_keeps_the_arguments(request, redis_url, broker, pool):
    site = request.getfixturevalue(broker)
    site.configure(f"result_backend={redis_url!r}", PROBE)
    worker = site.worker("-P", pool, "-E")
    for how in ("success", "failure", "reject", "ignore"):
        site.send("end", how, "x" * SIZE)
    site.notes(1)
    site.unblock()
    site.notes(8)
    site.send("note_garbage")
    site.notes(9)
    assert worker.stop() == 0
    assert site.notes(10)[8:] == ["garbage: None"] * 2
