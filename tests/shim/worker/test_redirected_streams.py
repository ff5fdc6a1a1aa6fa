"""The redirected ``sys.stdout`` is a complete text stream."""

import gc
import io
import logging
import subprocess
import sys

import pytest

from celery.utils.log import LoggingProxy


@pytest.fixture
def stream():
    return LoggingProxy(logging.getLogger("redirected"), logging.WARNING)


def test_the_proxy_has_every_public_attribute_of_a_real_stream(stream):
    real = io.TextIOWrapper(io.BytesIO())
    assert [name for name in dir(real) if name[0] != "_" and not hasattr(stream, name)] == []
    assert isinstance(stream, io.TextIOBase)
    assert (stream.writable(), stream.readable(), stream.seekable()) == (True, False, False)


def test_bytes_are_logged_also_when_a_write_splits_a_character(stream, caplog):
    data = "é".encode()
    assert [stream.buffer.write(part) for part in (data[:1], memoryview(data[1:]))] == [1, 1]
    stream.buffer.write(b"\xff\n")
    assert caplog.messages == ["é", "\N{REPLACEMENT CHARACTER}"]


def test_a_discarded_wrapper_does_not_close_the_proxy(stream, caplog):
    print("wrapped", file=io.TextIOWrapper(stream.buffer, encoding="utf-8"), flush=True)
    gc.collect()
    assert not stream.buffer.closed
    stream.buffer.write(b"later")
    assert caplog.messages == ["wrapped", "later"]


def test_a_subprocess_writes_to_the_replaced_stream(tmp_path):
    with (tmp_path / "out").open("w") as real:
        stream = LoggingProxy(logging.getLogger("redirected"), replaces=real)
        subprocess.run([sys.executable, "-c", "print('hello')"], stdout=stream, check=True)
    assert (tmp_path / "out").read_text() == "hello\n"


def test_without_a_real_stream_the_proxy_has_no_descriptor(monkeypatch):
    monkeypatch.setattr(sys, "__stderr__", None)
    with pytest.raises(io.UnsupportedOperation):
        LoggingProxy(logging.getLogger("redirected")).fileno()
