"""Keep readers on ``filesystem://`` from seeing a file that is still being written.

kombu creates a file under its final name and fills it afterwards. A consumer of events, commands or
replies that takes it in between loses the message and its connection. kombu has no hook for this,
so two of its methods are replaced.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from json import JSONDecodeError
from pathlib import Path
from typing import Any

from kombu.exceptions import ChannelError
from kombu.utils.json import dumps

from taskmq.base.first_use import once
from taskmq_celery.kombu_private import can_hide_unfinished_files
from taskmq_celery.wire.broker.drivers.filesystem import WRITE_TIMEOUT

__all__ = ("hide_unfinished_files",)


@once
def hide_unfinished_files(channel_class: Any) -> None:
    """The files keep kombu's names and contents."""
    if can_hide_unfinished_files():
        channel_class._put = _put
    channel_class.get_table = _allowing_empty_file(channel_class.get_table)


def _put(channel: Any, queue: str, payload: object, **_: object) -> None:
    folder = Path(channel.data_folder_out)
    stem = f"{round(time.monotonic() * 1000)}_{uuid.uuid4()}"
    temporary = folder / f"{stem}.tmp"
    try:
        temporary.write_bytes(dumps(payload).encode())
        temporary.replace(folder / f"{stem}.{queue}.msg")
    except OSError as error:
        with suppress(OSError):
            temporary.unlink()
        raise ChannelError(f"cannot write a message to {folder}: {error}") from error


def _allowing_empty_file(get_table: Callable[..., list[Any]]) -> Callable[..., list[Any]]:
    """An exchange's file is empty until its first binding has been written. One that stays empty
    is damaged, and publishing to it must fail."""

    @wraps(get_table)
    def call(channel: Any, exchange: str) -> list[Any]:
        try:
            return get_table(channel, exchange)
        except JSONDecodeError as error:
            file = Path(channel.control_folder, f"{exchange}.exchange")
            if error.doc or time.time() - file.stat().st_mtime > WRITE_TIMEOUT:
                raise
        return []

    return call
