"""The backend's part in running a message-based canvas: join chords, and fail the steps that cannot
run."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from functools import partial
from typing import Any

from kombu.utils.encoding import bytes_to_str
from kombu.utils.functional import maybe_list
from kombu.utils.uuid import uuid

from celery import states
from celery._bridge.execution.context import Context
from celery._bridge.execution.outages import reraise_outage
from celery.canvas import _chain, _chord, group
from celery.canvas.message_form import message_steps, queue_of
from celery.canvas.walking import all_tasks, header_of, is_canvas, last_tasks
from celery.exceptions import ChordError, NotRegistered
from celery.result import allow_join_result
from celery.utils.log import get_logger
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq_celery.execution.request_state import FROM_MESSAGE
from taskmq_celery.execution.shutdown_deadline import can_requeue

from . import open_chords
from .added_parts import is_added, record_ids, with_added
from .arity import takes_new_style
from .django_chords import count_part, poll_if_open
from .django_connections import reconnecting
from .records import Records

__all__ = ("Chords", "CountedChords", "uses_django_counter")

logger = get_logger("celery.backends.base")

CHORD_GRACE = 7 * 24 * 3600
"""Seconds for which an unfinished chord outlasts ``result_expires``, by default."""


def _create_chord_error_with_cause(
    message: Any, original_exc: Any = None, *, cause: Any = None
) -> ChordError:
    error = ChordError(message)
    origin = original_exc if cause is None else cause
    if isinstance(origin, BaseException):
        error.__cause__ = origin
    return error


def _create_fake_task_request(
    task_id: Any, errbacks: Any = None, task_name: str = "unknown", **extra: Any
) -> Context:
    """The request of a task that never ran, for its error callbacks."""
    fields: dict[str, Any] = {
        "id": task_id,
        "errbacks": errbacks or [],
        "task": task_name,
        "delivery_info": {},
    }
    return Context({**fields, **extra})


def uses_django_counter(backend: Any) -> bool:
    """Whether the backend's ``on_chord_part_return`` is that of django-celery-results."""
    module = getattr(backend.on_chord_part_return, "__module__", None)
    return module == "django_celery_results.backends.database"


def _request_of(task: Any) -> Context:
    """The request that a step of a message's canvas would have had."""
    options = task.get("options") or {}
    shared = ("chord", "group_index", "reply_to", "root_id")
    return _create_fake_task_request(
        options.get("task_id"),
        task_name=task.get("task"),
        args=task.get("args"),
        kwargs=task.get("kwargs"),
        group=options.get("group_id"),
        **{FROM_MESSAGE: True, **{name: options.get(name) for name in shared}},
    )


def _has_dependents(member: Any) -> bool:
    return is_canvas(member) or isinstance(member["options"].get("chord"), Mapping)


def _errbacks_of(task: Any) -> list[Any]:
    return list(maybe_list(task["options"].get("link_error")) or ())


def _request_for_errbacks(body: Any) -> Context:
    """The request that the error callbacks of a chord's body get when the header has failed."""
    request = Context({**body, "id": body.id, "delivery_info": {}})
    request.errbacks = body.options.get("link_error") or []
    chain, outer = body.options.get("chain"), body.options.get("chord")
    if isinstance(chain, list) and chain and not is_canvas(chain[0]):
        shared = [each for each in _errbacks_of(chain[0]) if each in request.errbacks]
        if shared:  # they were linked to the chain, whose result is that of its last task
            request.id = chain[0]["options"].get("task_id") or request.id
        outer = chain[0]["options"].get("chord")
    if isinstance(outer, Mapping):  # the outer chord fails too, and calls those errbacks
        request.errbacks = [each for each in request.errbacks if each not in _errbacks_of(outer)]
    return request


class Chords(Records):
    """Joins chords by polling, and passes a failure on to the tasks that depend on it."""

    stores_chord_parts = False
    """Whether each part's value is kept with the count. If not, chords read stored results."""
    _registers_open_chords = False
    """Whether ``cleanup()`` spares the results that `open_chords` lists."""
    expires: Any
    prepare_expires: Any

    @property
    def chord_expires(self) -> Any:
        """Seconds for which an unfinished chord is kept; 0 or ``None`` means no expiry."""
        configured = self.app.conf.get("result_chord_expires", None)
        if configured is not None:
            return self.prepare_expires(configured)
        return self.prepare_expires(self.expires) + CHORD_GRACE if self.expires else None

    def _signature(self, stored: Any) -> Any:
        """Rebuild a signature from its stored form."""
        raise NotImplementedError

    def _group(self, signatures: Any) -> Any:
        """Build a group from signatures."""
        raise NotImplementedError

    def _saved_parts(self, group_id: str) -> Any:
        """Restore the saved results of a chord's header."""
        raise NotImplementedError

    def _call_task_errbacks(self, request: Any, exc: BaseException, traceback: Any) -> None:
        """Call a task's error callbacks. Callbacks that take the exception run inline; callbacks
        that take the task id are sent as tasks."""
        id_callbacks = []
        for each in maybe_list(request.errbacks) or []:
            errback = self._signature(each)
            if not self._takes_exception(errback):
                id_callbacks.append(errback)
                continue
            try:
                errback(request, exc, traceback)
            except Exception:
                logger.exception("Error callback %s of task %s failed", errback.task, request.id)
        if not id_callbacks:
            return
        info = request.delivery_info
        eager = isinstance(info, Mapping) and info.get("is_eager", False)
        callbacks = self._group(id_callbacks)
        start = (
            callbacks.apply if self.app.conf.task_always_eager or eager else callbacks.apply_async
        )
        start((request.id,), parent_id=request.id, root_id=request.root_id or request.id)

    def _takes_exception(self, errback: Any) -> bool:
        if is_canvas(errback):
            return False
        try:
            task = self.app.tasks[errback.task]
        except (NotRegistered, KeyError):
            return False
        return takes_new_style(task, errback.args or (), errback.kwargs or {}, errback)

    def _fail_chain(
        self,
        chain: Any,
        exc: BaseException,
        traceback: Any = None,
        store_result: bool = True,
        state: str = states.FAILURE,
    ) -> None:
        """Mark the remaining tasks of a chain as failed."""
        for step in chain or ():
            # Other tasks of the step are parts of chords that never started.
            last = {id(task) for task in last_tasks(step)}
            for task in all_tasks(step) if can_requeue() else last_tasks(step):
                request = _request_of(task)
                if request.id is None:
                    continue
                is_part = bool(request.chord) and id(task) in last
                if is_part and not can_requeue():
                    is_part = self.get_state(request.id) not in self.READY_STATES
                if store_result or (can_requeue() and (is_part or not self._ignores(task))):
                    self.store_result(request.id, exc, state, traceback=traceback, request=request)
                if is_part:
                    self._count_part(request, state, exc)

    def _ignores(self, task: Any) -> bool:
        default = getattr(self.app._tasks.get(task["task"]), "ignore_result", False)
        return bool(task["options"].get("ignore_result", default))

    def chord_error_from_stack(self, callback: Any, exc: Any = None) -> Any:
        """Fail a chord's body because a part of its header failed."""
        failure: Any = sys.exc_info()[1] if exc is None else exc
        if isinstance(callback, (_chain, _chord)):
            return self._fail_nested_body(callback, failure)
        try:
            backend = self.app._tasks[callback.task].backend
        except (NotRegistered, KeyError):
            backend = self
        chain = callback.options.get("chain")
        if isinstance(callback, group):
            einfo = self._handle_group_chord_error(
                group_callback=callback, backend=backend, exc=failure
            )
            nested = [member for member in callback.tasks if _has_dependents(member)]
            self._fail_chain(nested, failure.__cause__ or failure)
        else:
            if callback.id is None:
                callback.options["task_id"] = callback.id = uuid()
            try:
                self._call_task_errbacks(_request_for_errbacks(callback), failure, None)
            except Exception as error:
                reraise_outage(error)
                failure = error
            einfo = backend.fail_from_current_stack(callback.id, exc=failure)
            if isinstance(callback.options.get("chord"), Mapping):
                self._count_part(_request_of(callback), states.FAILURE, failure)
        if isinstance(chain, (list, tuple)):
            self._fail_chain(chain, failure)
        return einfo

    def _fail_nested_body(self, body: Any, exc: BaseException) -> Any:
        """Fail a body that is a chain or a chord, through the first step that is neither."""
        steps = message_steps(self.app, body)
        if not steps:
            return None
        first = steps.pop()
        while first["subtask_type"] == "chord":
            self._fail_chain(header_of(first), exc.__cause__ or exc)
            first = first["kwargs"]["body"]
        return self.chord_error_from_stack(self._signature(first).set(chain=steps), exc)

    def _handle_group_chord_error(self, group_callback: Any, backend: Any, exc: Any = None) -> Any:
        """Fail every task of a group that is a chord's body."""
        failure = getattr(exc, "__cause__", None) or exc
        try:
            frozen = group_callback.freeze()
            group_errbacks = maybe_list(group_callback.options.get("link_error")) or []
            errbacks_by_id = {
                task["options"].get("task_id"): _errbacks_of(task)
                for member in group_callback.tasks
                for step in (message_steps(self.app, member)[:1] if is_canvas(member) else [member])
                for task in last_tasks(step)
            }
            if follows_5_6(self.app.conf, Choice.GROUP_BODY_ERRBACKS):
                errbacks_by_id = {}
            for result in frozen.results:
                member_errbacks = errbacks_by_id.get(result.id, [])
                errbacks = [
                    *member_errbacks,
                    *(each for each in group_errbacks if each not in member_errbacks),
                ]
                self._fail_member(backend, result, errbacks, failure)
            backend.mark_as_failure(frozen.id, failure)
            if not can_requeue():  # a worker knows that they were never published
                frozen.revoke()
            return None
        except Exception as error:
            reraise_outage(error)
            logger.exception("Failed to handle the error of a chord whose body is a group")
            return backend.fail_from_current_stack(group_callback.id, exc=error)

    def _fail_member(self, backend: Any, result: Any, errbacks: list[Any], exc: Any) -> None:
        try:
            name = getattr(result, "task", None) or "unknown"
            backend._call_task_errbacks(
                _create_fake_task_request(result.id, errbacks, name), exc, None
            )
            backend.fail_from_current_stack(result.id, exc=exc)
        except Exception as error:
            reraise_outage(error)
            logger.exception("Failed to handle chord error for task %s", result.id)

    # -- joining -----------------------------------------------------------------------------

    def _open_chord(self, group_id: str, parts: list[Any], body: Any, **polling: Any) -> None:
        """Prepare for the parts of a chord. After a redelivery it may be open already."""
        if uses_django_counter(self) and reconnecting(partial(poll_if_open, self, group_id, body)):
            return
        self.apply_chord((group_id, parts), body, **polling)

    def _count_part(self, request: Any, state: Any, result: Any) -> None:
        if not self.stores_chord_parts and is_added(request):
            self._keep_result(request.id)
            return
        if uses_django_counter(self) and can_requeue():
            reconnecting(partial(count_part, self, request))
        else:
            self.on_chord_part_return(request, state, result)

    def _run_body(self, callback: Any, parts: Any) -> None:
        extended = with_added(self, parts) if can_requeue() else None
        if extended is not None:
            self.fallback_chord_unlock(extended, callback)
            return
        join = parts.join_native if parts.supports_native_join else parts.join
        try:
            with allow_join_result():
                values = join(timeout=self.app.conf.result_chord_join_timeout, propagate=True)
        except Exception as error:
            culprit = next(parts._failed_join_report(), None)
            if culprit is None:
                reraise_outage(error)
            reason = repr(error) if culprit is None else f"Dependency {culprit.id} raised {error!r}"
            logger.exception("Chord %r raised: %r", parts.id, error)
            self.chord_error_from_stack(callback, _create_chord_error_with_cause(reason, error))
        else:
            self._send_body(callback, parts.id, values)
        if can_requeue():
            self._close_chord(parts)

    def _close_chord(self, parts: Any) -> None:
        """Give a finished chord's results their usual expiry. An error must not repeat the body."""
        try:
            self._release_results(parts)
        except Exception as error:
            logger.warning("The results of chord %s will expire late: %r", parts.id, error)

    def _keep_result(self, task_id: str) -> None:
        """Keep a record that a chord will read, on backends whose records expire by themselves."""

    def _release_results(self, parts: Any) -> None:
        if self._registers_open_chords and self.expires:
            open_chords.unregister(self, parts.id)

    def _send_body(self, callback: Any, group_id: str, values: list[Any]) -> None:
        try:
            self.app.amqp._retry_publish(callback.delay, values)
        except Exception as error:
            reraise_outage(error)
            logger.exception("Cannot send the body of chord %r: %r", group_id, error)
            self.chord_error_from_stack(callback, ChordError(f"Callback error: {error!r}"))

    def ensure_chords_allowed(self) -> None:
        """Raise ``NotImplementedError`` if this backend does not support chords."""

    def add_to_chord(self, chord_id: str, result: Any) -> Any:
        raise NotImplementedError("Backend does not support add_to_chord")

    def set_chord_size(self, group_id: str, chord_size: int) -> Any:
        """Record the number of parts, on backends that count them."""

    def on_chord_part_return(self, request: Any, state: Any, result: Any, **kwargs: Any) -> Any:
        """Called when a part finishes, on backends that count them."""

    def apply_chord(self, header_result_args: Any, body: Any, **kwargs: Any) -> Any:
        """Called before the header of a chord is published."""
        self.ensure_chords_allowed()
        return self.fallback_chord_unlock(self.app.GroupResult(*header_result_args), body, **kwargs)

    def fallback_chord_unlock(
        self, header_result: Any, body: Any, countdown: float = 1, **kwargs: Any
    ) -> Any:
        """Send ``celery.chord_unlock``, which polls until the parts have finished."""
        first = next(all_tasks(body), body)
        options = {**first["options"], **body.options}
        stamps = options.get("stamped_headers") or ()
        routing = {
            name: options[name]
            for name in ("exchange", "exchange_type", "headers", "priority", "routing_key")
            if options.get(name) is not None and name not in stamps
        }
        routing["queue"] = queue_of(self.app, {**first, "options": options})
        if "exchange_type" in routing:  # its retries cannot read that from the message
            kwargs["_chord_unlock_exchange_type"] = routing["exchange_type"]
        kwargs["result"] = [each.as_tuple() for each in header_result]
        if self._registers_open_chords and self.expires:
            open_chords.register(self, header_result)
        unlock = self.app.tasks["celery.chord_unlock"]
        return unlock.apply_async((header_result.id, body), kwargs, countdown=countdown, **routing)


class CountedChords(Chords):
    """Joins chords by counting the finished parts. The last part sends the body."""

    implements_incr = False
    """Whether it can count the parts of a chord."""
    get: Any
    set: Any
    incr: Any
    expire: Any
    delete: Any
    get_key_for_chord: Any
    get_key_for_group: Any
    get_key_for_task: Any

    def _apply_chord_incr(self, header_result_args: Any, body: Any, **kwargs: Any) -> Any:
        self.ensure_chords_allowed()
        self.app.GroupResult(*header_result_args).save(backend=self)

    def on_chord_part_return(self, request: Any, state: Any, result: Any, **kwargs: Any) -> Any:
        if not self.implements_incr or not request.group:
            return
        key = self.get_key_for_chord(request.group)
        callback = self._signature(request.chord)
        try:
            parts = self._saved_parts(request.group)
        except Exception as error:
            reraise_outage(error)
            self._lost_chord(callback, request, error)
            return
        if parts is None:
            if not (can_requeue() and self._is_late_duplicate(request)):
                self._lost_chord(callback, request, None)
            return
        size = callback.get("chord_size")
        if size is None:
            size = len(parts)
        count = self.incr(key)
        if count is None:  # evicted: the stored results decide
            count = size
        if count < size:
            self._keep_for_chord(request)
            return
        if count > size:
            logger.warning(
                "Chord counter incremented too many times for %r", bytes_to_str(request.group)
            )
        # A redelivered part is counted twice, so in a worker the stored results decide.
        if parts.ready() if can_requeue() else count == size:
            self._run_body(callback, parts)
            if can_requeue():
                self.set(self.get_key_for_chord(request.group, ".done"), self.encode(True))
            parts.delete()
            self.delete(key)
        elif can_requeue():
            self._keep_for_chord(request)

    def _keep_for_chord(self, request: Any) -> None:
        """Renew the counter, and keep the header and this part's result for as long."""
        if self.chord_expires:
            self.expire(self.get_key_for_chord(request.group), self.chord_expires)
        self.expire(self.get_key_for_group(request.group), self._part_expires)
        self._keep_result(request.id)

    @property
    def _part_expires(self) -> Any:
        return max(self.expires, self.chord_expires) if self.expires and self.chord_expires else 0

    def _keep_result(self, task_id: str) -> None:
        if self.implements_incr:
            self.expire(self.get_key_for_task(task_id), self._part_expires)

    def _release_results(self, parts: Any) -> None:
        super()._release_results(parts)
        if self.implements_incr and self.expires and self._part_expires != self.expires:
            for task_id in record_ids(self, parts):
                self.expire(self.get_key_for_task(task_id), self.expires)

    def _is_late_duplicate(self, request: Any) -> bool:
        """Whether the chord's state is gone because its body was sent already."""
        redelivered = (request.delivery_info or {}).get("redelivered")
        return bool(redelivered or self.get(self.get_key_for_chord(request.group, ".done")))

    def _lost_chord(self, callback: Any, request: Any, error: Exception | None) -> None:
        reason = (
            f"Cannot restore group: {error!r}"
            if error
            else f"GroupResult {request.group} no longer exists"
        )
        self.chord_error_from_stack(callback, _create_chord_error_with_cause(reason, error))
