"""``--reload``: run a worker in a child process, and restart it when a Python file changes.

The supervisor imports none of the user's code, so an error in it ends only the child.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from importlib.util import cache_from_source
from pathlib import Path
from types import FrameType

from taskmq.base.imports import import_optional
from taskmq.base.text import printable
from taskmq.errors import ConfigError
from taskmq.worker.signals import RepeatFilter

__all__ = ["Supervisor", "is_supervised", "own_command", "was_restarted"]

VARIABLE = "_TASKMQ_RELOAD"
"""Set for the child: the number of starts before this one."""
POLL_MILLISECONDS = 100
DEPENDENCY_FOLDERS = frozenset({"site-packages", "dist-packages", "node_modules"})
ENVIRONMENT_MARKS = ("pyvenv.cfg", "conda-meta")


def is_supervised() -> bool:
    """Whether this process is a supervisor's child. If so, it will stop when that is killed.

    Raises `ConfigError` on Windows.
    """
    if not hasattr(os, "fork"):  # Windows can only kill a child, along with its running jobs
        raise ConfigError("--reload needs Unix: remove it, and restart the worker with Ctrl-C")
    if VARIABLE not in os.environ:
        return False
    if sys.platform == "linux":
        from taskmq.pools.processes.parent_death import die_with_parent  # slow to import

        die_with_parent(os.getppid(), signal.SIGTERM)
    return True


def was_restarted() -> bool:
    """Whether a supervisor has started this worker before."""
    return os.environ.get(VARIABLE, "0") != "0"


def own_command() -> list[str]:
    """The command line that started this process."""
    return [sys.executable, *sys.orig_argv[1:]]


class Supervisor:
    """Runs ``command`` and watches the folder ``root``. Raises `ConfigError` without watchfiles."""

    def __init__(self, command: Sequence[str], root: Path) -> None:
        self._watchfiles = import_optional("watchfiles", "watchfiles")
        self._command = command
        self._root = root.resolve()
        self._child: subprocess.Popen[bytes] | None = None
        self._starts = 0
        self._changed: set[Path] = set()  # since the child started
        self._stop_requests = 0
        self._requests = RepeatFilter()
        self._is_draining = False

    def run(self) -> int:
        """Run until a signal arrives or the worker exits with 0; return the worker's exit code."""
        for name in ("SIGINT", "SIGTERM", "SIGQUIT", "SIGHUP"):
            if hasattr(signal, name):
                signal.signal(getattr(signal, name), self._on_signal)
        try:
            for changes in self._watchfiles.watch(
                self._root,
                watch_filter=lambda _, path: is_source(Path(path), self._root),
                rust_timeout=POLL_MILLISECONDS,
                yield_on_timeout=True,
                ignore_permission_denied=True,
            ):
                self._changed.update(Path(path) for _, path in changes)
                if (code := self._step()) is not None:
                    return code
        except (OSError, RuntimeError) as error:
            raise ConfigError(
                f"--reload cannot watch {self._root}: {error}. Start it in a smaller folder, or "
                "set WATCHFILES_FORCE_POLLING=1"
            ) from None
        finally:
            self._drain()
            if self._child is not None:
                self._child.wait()
        return 0

    def _step(self) -> int | None:
        """Start or stop the child as needed. Returns an exit code when it is time to exit."""
        if self._child is not None and (code := self._child.poll()) is not None:
            self._child = None
            if self._stop_requests or (code == 0 and not self._is_draining):
                return code if code >= 0 else 128 - code
            if not self._changed:
                _note(f"the worker exited with code {code}; it starts again at the next change")
        if self._child is None:
            if self._stop_requests:
                return 0
            if self._changed or not self._starts:
                self._start()
        elif self._stop_requests:
            self._drain()  # the signal may have arrived while the child was being started
        elif self._changed and not self._is_draining:
            name = min(self._changed).relative_to(self._root)
            _note(f"{name} changed; restarting after the running jobs")
            self._drain()
        return None

    def _start(self) -> None:
        if not self._starts:
            _note(f"watching the Python files in {self._root}")
        _remove_bytecode(self._changed)
        self._changed.clear()
        self._is_draining = False
        # In a session of its own, the child gets each Ctrl-C once: from this process.
        self._child = subprocess.Popen(  # the user's own command
            self._command, env=_environment(self._starts), start_new_session=True
        )
        self._starts += 1

    def _drain(self, number: int = signal.SIGTERM) -> None:
        """Request a warm shutdown, once: a second signal would interrupt the running jobs."""
        if self._child is not None and not self._is_draining:
            self._is_draining = True
            self._child.send_signal(number)

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        name = signal.Signals(number).name
        if not self._requests.is_new() and name != "SIGQUIT":
            return
        self._stop_requests += 1
        if name == "SIGHUP":  # the terminal was closed
            self._drain()
        elif self._stop_requests == 1 and name != "SIGQUIT":
            self._drain(number)
        elif self._child is not None:
            self._is_draining = True
            self._child.send_signal(number)


def is_source(path: Path, root: Path) -> bool:
    """Whether it is a Python file of the project: not hidden, and not an installed package's."""
    if path.suffix != ".py" or not path.is_relative_to(root):
        return False
    relative = path.relative_to(root)
    if any(part.startswith(".") or part in DEPENDENCY_FOLDERS for part in relative.parts):
        return False
    folders = list(relative.parents)[:-1]
    return not any((root / each / mark).exists() for each in folders for mark in ENVIRONMENT_MARKS)


def _remove_bytecode(sources: Iterable[Path]) -> None:
    """Python misses an edit that keeps a file's size and the second of its last change."""
    for source in sources:
        with contextlib.suppress(OSError):
            Path(cache_from_source(str(source))).unlink()


def _environment(starts: int) -> Mapping[str, str]:
    """``REMAP_SIGTERM`` would turn each restart of a Celery worker into a cold shutdown."""
    inherited = {name: value for name, value in os.environ.items() if name != "REMAP_SIGTERM"}
    return {**inherited, VARIABLE: str(starts)}


def _note(text: str) -> None:
    with contextlib.suppress(OSError):  # the terminal is gone
        print(f"taskmq: {printable(text)}", file=sys.stderr, flush=True)


if __name__ == "__main__":  # `celery worker --reload` replaces its process with this one
    try:
        sys.exit(Supervisor(sys.argv[2:], Path(sys.argv[1])).run())
    except ConfigError as error:
        _note(f"error: {error}")
        sys.exit(2)
