"""Parts of the processes pool that need no process."""

import os
import random
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

import msgspec
import pytest

from taskmq import App, Config, ConfigError
from taskmq.codec import Payload
from taskmq.events import JobStarted
from taskmq.execution.interruption import is_at_most_once
from taskmq.jobs.envelope import Envelope, Sealed, limits_of, seal
from taskmq.pools.processes import wire
from taskmq.pools.processes.child_settings import spec_of
from taskmq.pools.processes.child_state import Channel, ChildState
from taskmq.pools.processes.control import Command
from taskmq.pools.processes.dispatcher import MAX_AHEAD, Dispatcher, RuntimeAverage
from taskmq.pools.processes.forkserver_client import describe_exit
from taskmq.pools.processes.respawn import RespawnBackoff
from taskmq.records import Failure
from taskmq.transport import (
    Ack,
    DeadLetter,
    Defer,
    Delivery,
    Expire,
    Nack,
    Release,
    RetryLater,
    Revoke,
    Settlement,
)

pytestmark = pytest.mark.unit

DELIVERY = Delivery(
    job_id="0",
    queue="default",
    priority=0,
    envelope=b"{}",
    token=1,
    attempt=1,
    deliveries=1,
    reclaims=0,
    yields=0,
    lease_until=0.0,
    inputs={"1": Payload("json", b"2")},
)
FAILURE = Failure(type="builtins.ValueError", message="no", args=("'no'",))

app_of_this_module = App(Config(transport="memory://"))


def sealed(**fields: Any) -> Sealed:
    return seal(Envelope(v=1, id="0", task="t", queue="q", **fields), 1_000_000)


@pytest.mark.parametrize(
    "settlement",
    [
        Ack(DELIVERY),
        Ack(DELIVERY, Payload("own", b"\x00\xff")),
        RetryLater(DELIVERY, 1.5, FAILURE),
        RetryLater(DELIVERY, 1.5, FAILURE, sealed(args=msgspec.Raw(b"[1]"))),
        Nack(DELIVERY, 2.0, "why"),
        DeadLetter(DELIVERY, "error", FAILURE),
        Defer(DELIVERY, 3.0, "unknown_task", 60.0),
        Defer(DELIVERY, 3.0, suspends=True),
        Release(DELIVERY),
        Expire(DELIVERY),
        Revoke(DELIVERY),
    ],
    ids=lambda settlement: type(settlement).__name__,
)
def test_every_settlement_crosses_the_pipe(settlement: Settlement) -> None:
    report = wire.Ended(7, wire.verdict_of(settlement), 0.25)
    (frame,) = wire.Frames().feed(bytes(wire.encode([report])))
    (read,) = wire.decode_reports(frame)
    assert isinstance(read, wire.Ended)
    assert (read.seq, read.runtime) == (7, 0.25)
    assert wire.settlement_of(read.verdict, DELIVERY) == settlement


def test_deliveries_and_events_cross_the_pipe() -> None:
    (frame,) = wire.Frames().feed(bytes(wire.encode([wire.Work(1, DELIVERY)])))
    assert wire.decode_works(frame) == [wire.Work(1, DELIVERY)]
    event = JobStarted(at=1.0, job_id="0", task="t", queue="q", worker="w", attempt=1)
    (frame,) = wire.Frames().feed(bytes(wire.encode([wire.EventBatch([event])])))
    assert wire.decode_reports(frame) == [wire.EventBatch([event])]


def test_frames_are_reassembled_from_any_split() -> None:
    draw = random.Random(1)
    sent = [[wire.Exiting("x" * draw.randrange(300))] for _ in range(200)]
    stream = b"".join(bytes(wire.encode(reports)) for reports in sent)
    frames, reader = [], wire.Frames()
    while stream:
        cut = draw.randrange(1, 700)
        frames += reader.feed(stream[:cut])
        stream = stream[cut:]
    assert [wire.decode_reports(frame) for frame in frames] == sent


def test_a_token_is_taken_once() -> None:
    channel = Channel()
    channel.send([wire.Work(number, DELIVERY) for number in range(1, 6)])
    assert channel.unstarted() == 5
    assert os.read(channel.child_fds(-1).tokens, 4) == (1).to_bytes(4, "little")
    assert channel.take_back() == [2, 3, 4, 5]
    assert channel.take_back() == []
    assert channel.unstarted() == 0
    channel.close()


def test_withdrawn_work_is_not_sent_unless_its_frame_has_begun() -> None:
    channel = Channel()
    large = msgspec.structs.replace(DELIVERY, envelope=b"x" * 1_000_000)
    channel.send([wire.Work(1, large)])
    channel.send([wire.Work(2, large)])
    assert not channel.flush()
    assert channel.take_back() == [1, 2]
    assert len(channel._outgoing) == 1, "the frame that has begun has to be ended"
    channel.close()


def test_a_hard_limit_is_found_in_the_envelope_and_not_in_the_arguments() -> None:
    assert limits_of(sealed(hard_timeout=2.5).data)[1][1] == 2.5
    assert limits_of(sealed().data)[1][1] is None
    assert limits_of(sealed(args=msgspec.Raw(b'[{"hard_timeout":1}]')).data)[1][1] is None
    assert limits_of(b'no envelope "hard_timeout"')[1][1] is None


def test_only_on_receipt_jobs_are_at_most_once() -> None:
    assert is_at_most_once(sealed(ack="on_receipt").data)
    assert not is_at_most_once(sealed().data)
    assert not is_at_most_once(b"no envelope")


def test_short_jobs_are_sent_ahead_and_long_ones_are_not() -> None:
    measure = RuntimeAverage()
    assert measure.ahead() == 0
    measure.add(0.00001)
    assert measure.ahead() == MAX_AHEAD
    measure.add(10.0)
    assert measure.ahead() < MAX_AHEAD
    for _ in range(100):
        measure.add(10.0)
    assert measure.ahead() == 0


def test_a_job_behind_an_overdue_one_moves_to_a_child_that_is_busy_too() -> None:
    children = {number: ChildState(number, Channel(), number) for number in (1, 2)}
    dispatcher, (slow, other) = Dispatcher(children, None), children.values()
    slow.ready = other.ready = True
    dispatcher.runtimes.add(0.01)
    dispatcher.pending += [DELIVERY] * 5
    dispatcher.dispatch(2)
    assert [len(slow.outstanding), len(other.outstanding), len(dispatcher.pending)] == [2, 2, 1]
    os.read(slow.channel.child_fds(-1).tokens, 4)
    slow.current, slow.job_started_at = 1, time.monotonic() - 1
    dispatcher.rebalance(2)
    assert [len(slow.outstanding), len(other.outstanding), len(dispatcher.pending)] == [1, 2, 2]
    for child in children.values():
        child.channel.close()


def test_crashing_children_are_respawned_with_backoff() -> None:
    backoff = RespawnBackoff(lambda: 100.0)
    assert [backoff.failed(lived=False) for _ in range(4)] == [0.0, 0.1, 0.2, 0.4]
    assert backoff.until == 100.4
    for _ in range(10):
        wait = backoff.failed(lived=False)
    assert wait == 5.0
    assert backoff.failed(lived=True) == 0.0
    backoff.reset()
    assert backoff.failed(lived=False) == 0.0


def test_exit_statuses_are_described() -> None:
    assert describe_exit(9) == "was killed by signal 9 (SIGKILL)"
    assert describe_exit(3 << 8) == "ended with exit code 3"
    assert describe_exit(-1) == "could not be started"


def test_the_app_is_found_in_its_module() -> None:
    assert spec_of(app_of_this_module).endswith(":app_of_this_module")
    with pytest.raises(ConfigError, match="assign it to a variable"):
        spec_of(App(Config(transport="memory://")))


def test_the_app_of_a_program_that_imports_multiprocessing_is_found(tmp_path: Path) -> None:
    """There the program is listed twice: as __main__ and as __mp_main__."""
    program = tmp_path / "shop.py"
    program.write_text(
        "import multiprocessing\n"
        "from taskmq import App, Config\n"
        "from taskmq.pools.processes.child_settings import spec_of\n"
        "app = App(Config())\n"
        "print(spec_of(app))\n"
    )
    answer = subprocess.run([sys.executable, program], capture_output=True, text=True, check=False)
    assert answer.stdout == "shop:app\n", answer.stderr


def test_a_channel_stays_open_while_another_thread_sends_a_command(monkeypatch):
    """A replacement child's pipe would get the descriptor, and with it the command."""
    channel, write, written = Channel(), os.write, []
    closing = threading.Thread(target=channel.close)

    def late_write(descriptor, data):
        monkeypatch.undo()
        closing.start()
        closing.join(0.2)
        written.append(write(descriptor, data) == len(data))

    monkeypatch.setattr(os, "write", late_write)
    channel.send_command(Command.CANCEL, 1)
    closing.join()
    assert written == [True]
