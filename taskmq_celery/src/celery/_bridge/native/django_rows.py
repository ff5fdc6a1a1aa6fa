"""The ``django-db`` result backend of a converted project, whose rows belong to taskmq's models."""

from __future__ import annotations

import json
from typing import Any

from celery import states
from celery.backends.base import BaseBackend
from celery.backends.django_chords import locked_counter
from celery.result import result_from_tuple
from taskmq.frontend.django_results import ChordCounter, GroupResult, TaskResult

__all__ = ["RowBackend"]


class RowBackend(BaseBackend):
    """Stores the results of Celery messages. Chords are completed by polling."""

    def _store_result(
        self,
        task_id: str,
        result: Any,
        state: str | None,
        traceback: Any = None,
        request: Any = None,
        **kwargs: Any,
    ) -> Any:
        details = {}
        if request is not None and self.app.conf.result_extended:
            details = {
                "task_name": request.task,
                "task_args": json.dumps(request.argsrepr),
                "task_kwargs": json.dumps(request.kwargsrepr),
                "worker": request.hostname,
            }
        encoding = (self.content_type, self.content_encoding)
        TaskResult.objects.store_result(
            *encoding, task_id, self.encode(result), str(state), traceback, **details
        )
        return result

    def _get_task_meta_for(self, task_id: str) -> dict[str, Any]:
        row = TaskResult.objects.filter(task_id=task_id).first()
        if row is None:
            return {"status": states.PENDING, "result": None}
        result = None if row.result is None else self.decode(row.result)
        meta = {"task_id": task_id, "status": row.status, "result": result, "children": []}
        return self.meta_from_decoded(
            meta | {"traceback": row.traceback, "date_done": row.date_done}
        )

    def _forget(self, task_id: str) -> None:
        TaskResult.objects.filter(task_id=task_id).delete()

    def _save_group(self, group_id: str, result: Any) -> Any:
        encoding = {"content_type": self.content_type, "content_encoding": self.content_encoding}
        values = {"result": self.encode(result.as_tuple()), **encoding}
        GroupResult.objects.update_or_create(values, group_id=group_id)
        return result

    def _restore_group(self, group_id: str) -> Any:
        row = GroupResult.objects.filter(group_id=group_id).first()
        return row and {"result": result_from_tuple(self.decode(row.result), self.app)}

    def _delete_group(self, group_id: str) -> None:
        GroupResult.objects.filter(group_id=group_id).delete()

    def on_chord_part_return(self, request: Any, state: Any, result: Any, **kwargs: Any) -> None:
        """Replace the counter of a chord that django-celery-results has opened by polling."""
        with locked_counter(ChordCounter, request.group) as counter:
            if counter is not None:
                parts = [
                    result_from_tuple(each, self.app) for each in json.loads(counter.sub_tasks)
                ]
                header = self.app.GroupResult(request.group, parts)
                self.fallback_chord_unlock(header, self._signature(request.chord))
                counter.delete()
