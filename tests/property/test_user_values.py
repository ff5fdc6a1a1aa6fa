"""Whatever user code returns, raises or names, its job ends readably and stops no other job."""

import dataclasses
import random
import uuid

import pytest

from taskmq import App, Config, Retry, TaskmqError
from taskmq.codec import Payload
from taskmq.errors import RejectJob, RetryJob
from taskmq.records import JobFilter
from taskmq.worker import Worker

pytestmark = pytest.mark.integration

TEXTS = [
    "plain",
    "\0",
    "a\0b",
    "\ud800",
    "\x1b[2J",
    "'; --",
    '"{\\,}',
    "%s",
    "NULL",
    "\\u0000",
    "a\nb",
    "😀",
    "é" * 300,
    "x" * 5000,
    "".join(uuid.UUID(int=n**40 % 2**128).hex for n in range(200)),
]
NUMBERS = [0, -1, 1e-300, -1e300, 1e300, 2**63, 10**30, float("inf"), float("nan"), True]


class Unprintable(Exception):
    def __str__(self):
        raise RuntimeError

    __repr__ = __str__


class OddAttributes(Exception):
    args = None
    exceptions = 5

    @property
    def __notes__(self):
        raise RuntimeError


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    code: int


def circular():
    value = []
    value.append(value)
    return value


def any_error(draw):
    text = draw.choice(TEXTS)
    named = type("E", (Exception,), {"__module__": text})
    errors = [
        ValueError(text),
        Unprintable(),
        OddAttributes(),
        Frozen(1),
        named(),
        SystemExit(text),
    ]
    return draw.choice([*errors, OSError(*range(1000)), GeneratorExit()])


def any_value(draw):
    text = draw.choice(TEXTS)
    others = [None, b"\xff", object(), circular(), {text: 1}, {1: {2}}, "y" * 200_000]
    payloads = [Payload(text, b"1"), Payload("json", "text"), Payload(5, b""), Payload("json", b"")]
    return draw.choice([text, draw.choice(NUMBERS), any_error(draw), *others, *payloads])


def misbehave(seed):
    draw = random.Random(seed)
    kind = draw.randrange(5)
    if kind == 0:
        return any_value(draw)
    if kind == 1:
        raise any_error(draw)
    if kind == 2:
        raise RejectJob(any_value(draw), error=draw.choice([None, any_value(draw)]))
    if kind == 3:
        raise RetryJob(any_value(draw), delay=draw.choice(NUMBERS), error=any_value(draw))
    signal = RetryJob(envelope=draw.choice([None, any_value(draw)]))
    signal.delay = any_value(draw)
    raise signal


def any_options(draw):
    choices = {
        **dict.fromkeys(("id", "key", "queue", "fair_key", "dedup"), TEXTS),
        **dict.fromkeys(("eta", "expires", "result_ttl", "key_ttl", "max_deliveries"), NUMBERS),
        "headers": [{text: text} for text in TEXTS],
    }
    return {
        name: draw.choice(choices[name]) for name in draw.sample(list(choices), draw.randrange(3))
    }


@pytest.fixture(params=["memory", "sqlite", "redis", "postgres"])
def url(request, tmp_path):
    local = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    return local.get(request.param) or request.getfixturevalue(f"{request.param}_url")


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.extended)])
def test_no_job_stops_the_others(url, seed):
    draw = random.Random(seed)
    with App(Config(transport=url, max_result_bytes="100K")) as app:
        bad = app.task(name="bad", retry=Retry(max_attempts=2, backoff="fixed", base=0))(misbehave)
        good = app.task(name="good")(lambda number: number)
        healthy, queues = [], {"default"}
        for number in range(300):
            healthy.append(good.delay(number))
            options = any_options(draw)
            try:
                bad.call(draw.getrandbits(32)).options(**options).submit()
            except TaskmqError:  # refused at the door, in words
                continue
            queues.add(options.get("queue", "default"))

        Worker(app, queues=sorted(queues)).run_until_idle(timeout=60)

        assert [job.get(0) for job in healthy] == list(range(300))
        records = app.transport.find(JobFilter(task="bad", limit=1000))
        assert len(records) > 150
        assert [record for record in records if record.state == "RUNNING"] == []
        reasons = {record.dead_reason for record in app.dead_letters.list()}
        assert {"rejected", "error"} <= reasons
        assert "settlement_refused" not in reasons
        assert all(isinstance(reason, str) for reason in reasons)
