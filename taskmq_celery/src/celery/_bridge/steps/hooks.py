"""The `taskmq.client.step_hooks.StepHooks` of a Celery app's engine.

The other modules of this package build on the engine, and are imported on first use.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import taskmq
from taskmq import errors
from taskmq.steps.methods import STEP_TASKS
from taskmq_celery.wire.mode import is_signed

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq.client.front_end import AfterCommit
    from taskmq.records import JobRecord, Loss
    from taskmq.steps.journal import Journal

__all__ = ["AppWithCelerySteps"]


class AppWithCelerySteps(taskmq.App):
    _celery_app: Celery
    awaits_sentry = False  # Sentry's Celery integration reports these jobs
    _masks_logs = False
    explains_mistakes = False
    _has_native_tasks = False
    _reuses_revoked_ids = False
    _waits_out_outages = False

    def open_journal(self, context: taskmq.TaskContext) -> Journal:
        from .journal import WorkerJournal

        return WorkerJournal(self._celery_app, context)

    def add_signal(self, job_id: str, document: str, data: bytes) -> bool:
        from .signals import add_signal

        return add_signal(self._celery_app, job_id, document, data)

    def has_finished(self, job_id: str, job: JobRecord | None) -> bool:
        from .signals import is_over

        return is_over(self._celery_app, job_id, job)

    def signal_transaction(self) -> AfterCommit | None:
        from taskmq.transactions.watch import atomic_block

        return atomic_block()

    def handle_state(self, value: object) -> list[Any] | None:
        from .handles import handle_state

        return handle_state(value)

    def handle_from(self, state: list[Any]) -> object:
        from .handles import handle_from

        return handle_from(self._celery_app, state)

    def child_result_type(self, task: str) -> object:
        from .children import result_type_of

        return result_type_of(self._celery_app, task)

    def child_call(self, given: object) -> taskmq.Call[Any] | None:
        from .children import placeholder

        return placeholder(self._celery_app, self, given)

    def child_error(self, child_id: str, loss: Loss) -> BaseException | None:
        from .children import child_error

        return child_error(self._celery_app, child_id, loss)

    def before_submit(self, calls: Sequence[taskmq.Call[Any]]) -> Sequence[taskmq.Call[Any]]:
        if calls and calls[-1].task.name in STEP_TASKS:  # with the children of `ctx.run`
            from .children import expanded

            # Workers would refuse the unsigned jobs, and the parent would hang.
            if is_signed(self._celery_app.conf):
                raise errors.ConfigError(
                    "ctx.run and signal(connection=) need built-in jobs, which cannot be signed. "
                    "Send the task with delay(), and let it answer with signal()"
                )
            calls = list(expanded(self._celery_app, self, calls))
        return super().before_submit(calls)
