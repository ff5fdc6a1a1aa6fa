"""The search behind `taskmq.App.jobs`."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Iterator, Mapping
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any

from taskmq.admin.jobs import listed_jobs, search_pages
from taskmq.base.text import counted
from taskmq.base.validation import text
from taskmq.errors import ConfigError, MessageError
from taskmq.records import JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.steps.methods import STEP_TASKS
from taskmq.tasks.task import Task
from taskmq.transport import keeps_jobs
from taskmq.transport.scans import JobScan
from taskmq.transport.to_thread import in_thread

from .argument_match import ArgumentMatch
from .results.result import Result

if TYPE_CHECKING:
    from .runtime import Runtime

__all__ = ["JobQuery"]

logger = logging.getLogger("taskmq.app")

PAGE = 200


class JobQuery:
    """One search. It checks its filters at once, and reads the store only when it is iterated."""

    def __init__(
        self,
        runtime: Runtime,
        task: str | Task[..., Any] | None,
        queue: str | None,
        state: str | JobState | None,
        arguments: Mapping[str, object] | None,
    ) -> None:
        name = task.name if isinstance(task, Task) else task
        state = state.value if isinstance(state, JobState) else state
        for option, value in (("task", name), ("queue", queue), ("state", state)):
            if value is not None:
                text(option, value)
        self._runtime, self._state, self._arguments = runtime, state or "", _checked(arguments)
        self._scan = JobScan(task=name, queue=queue, limit=PAGE).in_state(self._state, 0.0)
        self._match_of = lru_cache(partial(ArgumentMatch, runtime, wanted=self._arguments))
        self._undecided, self._reason, self._is_incomplete = 0, "", False
        if self._arguments and name not in runtime.tasks:
            runtime.app.load()
        if self._arguments and name is not None:
            self._match_of(name).check_names()

    def __iter__(self) -> Iterator[Result[Any]]:
        for page in self._pages():
            yield from page

    async def __aiter__(self) -> AsyncIterator[Result[Any]]:
        pages = self._pages()
        while (page := await in_thread(lambda: next(pages, None))) is not None:
            for job in page:
                yield job

    def _pages(self) -> Iterator[list[Result[Any]]]:
        runtime, store = self._runtime, self._runtime.job_store
        if not keeps_jobs(store):
            raise ConfigError("a broker's messages cannot be listed: name a job store with state=")
        wanted = self._scan.in_state(self._state, runtime.clock.now())
        for page in search_pages(store, wanted):
            jobs = filter(self._matches, listed_jobs(page.jobs, wanted, STEP_TASKS))
            yield [runtime.app.result(job.id) for job in jobs]
        if self._undecided:
            count = counted(self._undecided, "job")
            message = f"app.jobs() left out {count} that may match, such as {self._reason}"
            if self._is_incomplete:
                raise ConfigError(message)
            logger.warning("%s", message)

    def _matches(self, job: JobRecord) -> bool:
        try:
            return not self._arguments or self._match_of(job.task)(job)
        except MessageError as error:
            self._note_undecided(job, error)
            return False

    def _note_undecided(self, job: JobRecord, error: MessageError) -> None:
        """To miss an unfinished job of the wanted task is an error. Old jobs and those of other
        programs get a warning, so that they do not make every search fail."""
        if job.state is JobState.SUCCEEDED and self._scan.state is None:
            return  # a success normally deletes the arguments
        self._undecided += 1
        if not self._is_incomplete:
            # The text of a codec's error may quote an argument.
            why = "its arguments cannot be decoded here" if error.__cause__ else error
            self._reason = f"{job.id}: {why}"
            self._is_incomplete = self._scan.task is not None and job.state not in TERMINAL


def _checked(arguments: object) -> dict[str, object]:
    if arguments is None:
        return {}
    if not isinstance(arguments, Mapping) or not all(isinstance(key, str) for key in arguments):
        raise ConfigError('arguments must map parameter names to values, as in {"customer": 42}')
    return dict(arguments)
