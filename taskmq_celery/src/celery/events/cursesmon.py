"""The screen of ``celery events``: a live table of tasks and workers."""

from __future__ import annotations

import textwrap
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from kombu.exceptions import OperationalError

from celery._state import app_or_default
from celery.utils.text import abbr, abbrtask

if TYPE_CHECKING:
    from celery.app.base import Celery

with suppress(ImportError):  # Python for Windows has no curses
    import curses

__all__ = ("CursesMonitor", "evtop")

MARGIN, ID_WIDTH, WORKER_WIDTH, TASK_WIDTH = 2, 36, 15, 16
FIXED_WIDTH = 20
"""The time and state columns, and the spaces between all columns."""
REFRESH = 0.1
KEYS = "j/k: select  i: info  r: result  t: traceback  c: revoke  l: rate limit  q: quit"
DETAILS = {"i": "info", "r": "result", "t": "traceback"}
ARROW_DOWN, ARROW_UP = chr(0o402), chr(0o403)
"""The codes of curses' ``KEY_DOWN`` and ``KEY_UP``."""
MOVES = {"j": 1, "k": -1, ARROW_DOWN: 1, ARROW_UP: -1}


class CursesMonitor:
    """Draws a `celery.events.state.State` in the window ``win``, and handles its keys."""

    win: Any = None
    selected_task: str | None = None

    def __init__(self, state: Any, app: Celery) -> None:
        self.state, self.app = state, app
        self.notice = ""
        self._detail: str | None = None

    @property
    def tasks(self) -> list[Any]:
        """The latest tasks that fit on the screen."""
        return [task for _, task in self.state.tasks_by_time(max(1, self.win.getmaxyx()[0] - 5))]

    def format_row(self, uuid: str, task: str, worker: str, timestamp: str, state: str) -> str:
        """One line of the table. The id shrinks first; spare room goes to worker and task."""
        room = self.win.getmaxyx()[1] - 2 * MARGIN - FIXED_WIDTH
        for_id = max(8, min(ID_WIDTH, room - WORKER_WIDTH - TASK_WIDTH))
        for_worker = max(WORKER_WIDTH, (room - for_id - 1) // 2)
        for_task = max(TASK_WIDTH, room - for_id - for_worker)
        return (
            f"{abbr(uuid, for_id):{for_id}} {abbr(worker, for_worker):{for_worker}} "
            f"{abbrtask(task, for_task):{for_task}} {timestamp:8} {abbr(state, 8):8}"
        )

    def draw(self) -> None:
        self.win.erase()
        selected, height = self.state.tasks.get(self.selected_task), self.win.getmaxyx()[0]
        if self._detail and selected is not None:
            for row, line in enumerate(self._details(selected, self._detail)[-(height - 4) :]):
                self._write(row, line)
        else:
            self._draw_table()
        workers = ", ".join(sorted(worker.hostname for worker in self.state.alive_workers()))
        self._write(height - 3, self.notice, curses.A_BOLD)
        self._write(height - 2, f"Tasks: {self.state.task_count}  Workers: {workers or 'none'}")
        self._write(height - 1, KEYS, curses.A_DIM)
        self.win.refresh()

    def _draw_table(self) -> None:
        self._write(0, self.format_row("UUID", "TASK", "WORKER", "TIME", "STATE"), curses.A_BOLD)
        for row, task in enumerate(self.tasks, 1):
            at = time.strftime("%H:%M:%S", time.localtime(task.timestamp))
            worker = task.worker.hostname if task.worker else ""
            line = self.format_row(task.uuid, task.name or "?", worker, at, task.state)
            self._write(row, line, curses.A_REVERSE if task.uuid == self.selected_task else 0)

    def _details(self, task: Any, kind: str) -> list[str]:
        if kind == "info":
            lines = [f"{name}: {value}" for name, value in task.info().items()]
        else:
            lines = str(getattr(task, kind) or task.exception or f"No {kind}").splitlines()
        width = max(1, self.win.getmaxyx()[1] - 2 * MARGIN)
        return [part for line in lines for part in textwrap.wrap(line, width)]

    def _write(self, row: int, text: str, style: int = 0) -> None:
        printable = "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)
        with suppress(curses.error):  # outside a very small window
            self.win.addnstr(row, MARGIN, printable, self.win.getmaxyx()[1] - 2 * MARGIN, style)

    def handle_keypress(self) -> None:
        """Act on the keys pressed since the last call. ``q`` raises ``KeyboardInterrupt``."""
        while (code := self.win.getch()) >= 0:
            key, task = chr(code), self.state.tasks.get(self.selected_task)
            self._detail, self.notice = DETAILS.get(key), ""
            if key == "q":
                raise KeyboardInterrupt
            if key in MOVES:
                self.move_selection(MOVES[key])
            elif task is None:
                self.notice = "Select a task first"
            elif key == "c":
                self._command(self.app.control.revoke, task.uuid)
            elif key == "l" and (rate := self._ask(f"Rate limit for {task.name}: ")):
                self._command(self.app.control.rate_limit, task.name, rate)

    def move_selection(self, direction: int = 1) -> None:
        ids = [task.uuid for task in self.tasks]
        if ids:
            index = ids.index(self.selected_task) + direction if self.selected_task in ids else 0
            self.selected_task = ids[index % len(ids)]

    def _command(self, send: Callable[..., Any], *args: Any) -> None:
        self.notice = str(send(*args, reply=True) or "No worker replied")

    def _ask(self, prompt: str) -> str:
        self._write(self.win.getmaxyx()[0] - 3, prompt)
        curses.echo()
        self.win.nodelay(False)
        answer: bytes = self.win.getstr()
        self.win.nodelay(True)
        curses.noecho()
        return answer.decode(errors="replace").strip()


def evtop(app: Celery | None = None) -> None:
    """Show the screen until the user quits. Raises ``OperationalError`` without a broker."""
    app = app_or_default(app)
    with app.connection_for_read() as connection:
        connection.ensure_connection(max_retries=0)
    with suppress(KeyboardInterrupt):
        curses.wrapper(_watch, CursesMonitor(app.events.State(), app))


def _watch(window: Any, monitor: CursesMonitor) -> None:
    monitor.win, app, due = window, monitor.app, 0.0
    window.nodelay(True)

    def refresh() -> None:
        nonlocal due
        if time.monotonic() >= due:
            monitor.handle_keypress()
            monitor.draw()
            due = time.monotonic() + REFRESH

    while True:
        with app.connection_for_read() as connection:
            lost: tuple[type[Exception], ...] = (OperationalError, *connection.connection_errors)
            receiver = app.events.Receiver(connection, handlers={"*": monitor.state.event})
            receiver.on_iteration, receiver.connect_max_retries = refresh, 0
            try:
                for _ in receiver.consume(wakeup=True, safety_interval=REFRESH):
                    pass
            except lost as error:
                monitor.notice = f"Reconnecting after: {error}"
                time.sleep(1)
                refresh()
