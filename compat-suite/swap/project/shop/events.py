"""Append events to the ledger file, which is independent of the broker and the backend."""

import json
import os
import time
from pathlib import Path

import celery

IMPLEMENTATION = "shim" if "taskmq" in celery.__version__ else "celery"


def record(kind: str, key: str, **fields: object) -> None:
    """One write in append mode: lines of concurrent processes do not interleave."""
    source = {"host": os.environ["SHOP_HOST"], "implementation": IMPLEMENTATION}
    line = json.dumps({"kind": kind, "key": key, "at": time.time(), **source, **fields})
    with Path(os.environ["SHOP_LEDGER"]).open("ab", buffering=0) as ledger:
        ledger.write(f"{line}\n".encode())
