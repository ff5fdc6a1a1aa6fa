"""The SQLite file that holds a broker's native jobs when no store is named.

It belongs to one user on one machine, so its notifications use separate queues.
"""

from __future__ import annotations

import logging
import os
import platform
import re
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

__all__ = ["existing_file", "local_store", "writable_file"]

logger = logging.getLogger("celery.worker")

WARNED_PATHS: set[str] = set()
"""The files that this process has already warned about."""

AMQP_PORT = 5672
MAX_NAMESPACE_LENGTH = 64
STORE_HINT = (
    "choose a job store with broker_transport_options={'state': 'postgresql://…'} or a "
    "result_backend in Redis, PostgreSQL or another database"
)


def local_store(broker: str) -> tuple[str, Mapping[str, str]]:
    """The URL of a store in a file, and further options for the broker.

    ``broker`` is the address of the broker, without scheme and options.
    """
    path = writable_file(broker)
    if str(path) not in WARNED_PATHS:
        WARNED_PATHS.add(str(path))
        logger.warning(
            "The broker cannot store jobs, so they are kept in %s, which other machines and "
            "users cannot access; %s",
            path,
            STORE_HINT,
        )
    node = re.sub(r"[^A-Za-z0-9.-]", "-", platform.node())
    return f"sqlite:///{quote(str(path))}", {
        "namespace": f"taskmq-{_user_id()}-{node}"[:MAX_NAMESPACE_LENGTH]
    }


def existing_file(broker: str) -> Path | None:
    """This user's store for a broker address, if there is one. Creates nothing."""
    for folder in _folders():
        path = folder / _file_name(broker)
        with suppress(OSError):
            if path.stat().st_uid == _user_id():  # anyone can write to the temporary folder
                return path
    return None


def writable_file(broker: str) -> Path:
    """``$XDG_STATE_HOME/taskmq/HOST-PORT-VHOST.db``. Creates the folder."""
    for folder in _folders():
        try:
            folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        except OSError:
            continue
        if os.access(folder, os.W_OK):
            return folder / _file_name(broker)
    raise OSError(f"no folder to keep jobs in: {STORE_HINT}")


def _file_name(broker: str) -> str:
    parts = urlsplit(f"//{broker}")
    name = f"{parts.hostname or 'localhost'}-{parts.port or AMQP_PORT}-{unquote(parts.path) or '/'}"
    return re.sub(r"[^A-Za-z0-9.-]", "_", name) + ".db"


def _folders() -> list[Path]:
    state = os.environ.get("XDG_STATE_HOME")
    home = [Path(state)] if state else [Path(os.path.expanduser("~/.local/state"))]  # noqa: PTH111  # never raises
    return [
        *(base / "taskmq" for base in home),
        Path(tempfile.gettempdir(), f"taskmq-{_user_id()}"),
    ]


def _user_id() -> int:
    """The uid, or 0 on Windows, where every file has that owner and temporary folders are per
    user."""
    return os.getuid() if hasattr(os, "getuid") else 0
