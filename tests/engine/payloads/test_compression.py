"""``compression=`` makes stored arguments smaller and changes nothing else."""

import base64
import json
import zlib

import pytest
from tests.waiting import PATIENCE

from taskmq import App, Config, ConfigError
from taskmq.codec import compression
from taskmq.errors import IdempotencyConflict, MalformedEnvelope
from taskmq.jobs.envelope import load
from taskmq.worker import Worker

TEXT = "line\n" * 20_000


def app_with_task(url, method):
    app = App(Config(transport=url, max_message_bytes=10_000))

    @app.task(compression=method)
    def size(text, extra=""):
        return len(text + extra)

    return app, size


@pytest.mark.parametrize(
    ("store", "method"),
    [("memory", "gzip"), ("sqlite", "zlib"), ("redis", "bzip2"), ("postgres", "lzma")],
)
def test_compressed_arguments_reach_the_task(request, tmp_path, store, method):
    local = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    app, size = app_with_task(local.get(store) or request.getfixturevalue(f"{store}_url"), method)
    results = [size.delay(TEXT, extra="!"), size.delay("a"), *size.submit_many([(TEXT,)] * 40)]
    assert all(len(job.envelope) < 1500 for job in app.transport.get([r.id for r in results]))
    Worker(app).run_until_idle(PATIENCE)
    assert [each.get(0) for each in results] == [100_001, 1, *[100_000] * 40]
    app.close()


def test_an_idempotency_key_compares_the_original_arguments():
    _, size = app_with_task("memory://", "zlib")
    assert size.submit(TEXT, key="k").id == size.submit(TEXT, key="k").id
    with pytest.raises(IdempotencyConflict):
        size.submit(TEXT + "!", key="k")


@pytest.mark.parametrize(
    ("method", "data"),
    [
        ("zlib", b"damaged"),
        ("zlib", zlib.compress(b"[[1],{}]")[:-5]),
        ("zlib", zlib.compress(b"{}")),
        ("zlib", zlib.compress(b'[["%b"],{}]' % (b"a" * 1000))),
        ("lzma", b"damaged"),
        ("snappy", b""),
    ],
    ids=["damaged", "truncated", "no pair", "too large", "damaged lzma", "unknown method"],
)
def test_unreadable_compressed_arguments_are_a_malformed_envelope(monkeypatch, method, data):
    monkeypatch.setattr(compression, "MAX_EXPANDED_BYTES", 100)
    fields = {"v": 1, "id": "1", "task": "t", "queue": "q", "compression": method, "kwargs": None}
    with pytest.raises(MalformedEnvelope, match="cannot decompress"):
        load(json.dumps({**fields, "args": base64.b64encode(data).decode()}).encode())


def test_an_unknown_method_is_refused():
    with pytest.raises(ConfigError, match="compression must be one of zlib, gzip, bzip2, lzma"):
        app_with_task("memory://", "zstd")
