"""Files through which tasks, callers and the script see each other."""

import json
import time
from pathlib import Path

FOLDER = Path(__file__).parents[1]


def note(key, value=None):
    with (FOLDER / "notes").open("a") as file:
        file.write(json.dumps([key, value], default=repr) + "\n")


def notes(key, count=0, seconds=30):
    """The values under ``key``, once there are ``count`` or after ``seconds``."""
    deadline = time.monotonic() + seconds
    while True:
        lines = (FOLDER / "notes").read_text().split("\n")[:-1]
        found = [value for name, value in map(json.loads, lines) if name == key]
        if len(found) >= count or time.monotonic() > deadline:
            return found
        time.sleep(0.02)


def open_gate(name="gate"):
    (FOLDER / name).touch()


def wait_at(name="gate"):
    while not (FOLDER / name).exists():
        time.sleep(0.02)
