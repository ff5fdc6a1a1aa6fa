"""``celery worker --reload``, on the engine's supervisor."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import NoReturn

from taskmq.frontend.commands import is_supervised, own_command, was_restarted

__all__ = ["become_supervisor", "is_supervised", "was_restarted"]


def become_supervisor(started_in: Path, environment: Mapping[str, str]) -> NoReturn:
    """Replace this process, which has imported the app and may be monkey-patched.

    The supervisor watches the current folder. It runs this command again, in the folder and with
    the environment that it was started with.
    """
    command = [sys.executable, "-m", "taskmq.cli.reload", str(Path.cwd()), *own_command()]
    os.chdir(started_in)
    sys.stdout.flush()
    os.execve(sys.executable, command, environment)  # noqa: S606  # the user's own command
