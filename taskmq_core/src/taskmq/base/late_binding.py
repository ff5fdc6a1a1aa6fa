"""Functions of the standard library that are looked up on each call.

Use them in place of ``from time import sleep`` and as default arguments. Most modules are imported
on first use, and would otherwise keep whatever a test had patched in at that moment.
"""

import os
import random as _random
import time as _time

__all__ = ["getpid", "monotonic", "random", "sleep", "time"]


def getpid() -> int:
    return os.getpid()


def monotonic() -> float:
    return _time.monotonic()


def random() -> float:
    return _random.random()


def sleep(seconds: float) -> None:
    _time.sleep(seconds)


def time() -> float:
    return _time.time()
