"""Records as payloads under keys."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from kombu.utils.encoding import bytes_to_str, ensure_bytes

from celery import states
from celery.result import result_from_tuple
from celery.result.timeouts import effective_timeout
from taskmq.base.celery.releases import Choice, follows_5_6

from .records import Records

__all__ = ("KeyValueRecords",)


class KeyValueRecords(Records):
    """Stores records through a subclass's ``get``, ``set``, ``mget`` and ``delete``."""

    key_t: Any = ensure_bytes
    """The key encoder. A subclass whose keys are text sets it to ``bytes_to_str``."""
    task_keyprefix: Any = "celery-task-meta-"
    group_keyprefix: Any = "celery-taskset-meta-"
    chord_keyprefix: Any = "chord-unlock-"
    _slash_prefix: str | None = None
    """A global prefix that ends in a slash, if this release appends ``_`` to it."""
    _pause: Callable[[float, float | None, float], float]

    def _add_global_keyprefix(self) -> None:
        options = self.app.conf.get("result_backend_transport_options", None) or {}
        prefix = options.get("global_keyprefix")
        if not prefix:
            return
        conf, separators = self.app.conf, ":_-./"
        if follows_5_6(conf, Choice.KEY_PREFIX_SEPARATOR):
            separators = ""
        elif prefix[-1] == "/" and follows_5_6(conf, Choice.KEY_PREFIX_SLASH):
            separators = ":_-."
            self._slash_prefix = prefix
        if prefix[-1] not in separators:
            prefix += "_"
        for name in ("task_keyprefix", "group_keyprefix", "chord_keyprefix"):
            setattr(self, name, f"{prefix}{bytes_to_str(getattr(self, name))}")

    def _encode_prefixes(self) -> None:
        for name in ("task_keyprefix", "group_keyprefix", "chord_keyprefix"):
            setattr(self, name, self.key_t(getattr(self, name)))

    # -- for subclasses ----------------------------------------------------------------------

    def get(self, key: Any) -> Any:
        """The payload under a key, or ``None``."""
        raise NotImplementedError("Must implement the get method.")

    def mget(self, keys: Any) -> Any:
        """The payloads under keys: a list in their order, or a dict."""
        raise NotImplementedError("Does not support get_many")

    def set(self, key: Any, value: Any) -> Any:
        """Store a payload."""
        raise NotImplementedError("Must implement the set method.")

    def _set_with_state(self, key: Any, value: Any, state: Any) -> Any:
        return self.set(key, value)

    def delete(self, key: Any) -> Any:
        """Delete a payload."""
        raise NotImplementedError("Must implement the delete method")

    def incr(self, key: Any) -> Any:
        """Increment a counter and return its new value."""
        raise NotImplementedError("Does not implement incr")

    def expire(self, key: Any, value: Any) -> Any:
        """Expire a key after ``value`` seconds, if the store supports that."""

    # -- keys --------------------------------------------------------------------------------

    def get_key_for_task(self, task_id: Any, key: Any = "") -> Any:
        """The key of a task's record."""
        if not task_id:
            raise ValueError(f"task_id must not be empty. Got {task_id!r} instead.")
        return self._get_key_for(self.task_keyprefix, task_id, key)

    def get_key_for_group(self, group_id: Any, key: Any = "") -> Any:
        """The key of a group's record."""
        if not group_id:
            raise ValueError(f"group_id must not be empty. Got {group_id!r} instead.")
        return self._get_key_for(self.group_keyprefix, group_id, key)

    def get_key_for_chord(self, group_id: Any, key: Any = "") -> Any:
        """The key of a chord's counter."""
        if not group_id:
            raise ValueError(f"group_id must not be empty. Got {group_id!r} instead.")
        return self._get_key_for(self.chord_keyprefix, group_id, key)

    def _get_key_for(self, prefix: Any, id: Any, key: Any = "") -> Any:
        text = id if isinstance(id, (str, bytes)) else str(id)
        return prefix + self.key_t(text) + self.key_t(key)

    def _spellings(self, key: Any) -> list[Any]:
        """The key, and the one that a process which follows 5.7 has used, if that differs."""
        if self._slash_prefix is None:
            return [key]
        prefix = self._slash_prefix
        return [key, key.replace(self.key_t(f"{prefix}_"), self.key_t(prefix), 1)]

    def _find_payload(self, key: Any) -> Any:
        payload = self.get(key)
        if payload or self._slash_prefix is None:
            return payload
        return self.get(self._spellings(key)[1])

    def _strip_prefix(self, key: Any) -> str:
        """The task or group id in a record's key. Any other key is returned as text."""
        key = self.key_t(key)
        for prefix in (*self._spellings(self.task_keyprefix), self.group_keyprefix):
            if key.startswith(prefix):
                key = key[len(prefix) :]
                break
        text: str = bytes_to_str(key)
        return text

    # -- records -----------------------------------------------------------------------------

    def _store_result(
        self,
        task_id: str,
        result: Any,
        state: str | None,
        traceback: Any = None,
        request: Any = None,
        **kwargs: Any,
    ) -> Any:
        meta = self._get_result_meta(result, state, traceback, request)
        meta["task_id"] = bytes_to_str(task_id)
        info = getattr(request, "delivery_info", None)
        is_first_delivery = isinstance(info, Mapping) and info.get("redelivered") is False
        # Another delivery or attempt of this task may have succeeded already.
        if (not is_first_delivery or state == states.RETRY) and self._get_task_meta_for(task_id)[
            "status"
        ] == states.SUCCESS:
            return result
        self._set_with_state(self.get_key_for_task(task_id), self.encode(meta), state)
        return result

    def _get_task_meta_for(self, task_id: str) -> dict[str, Any]:
        payload = self._find_payload(self.get_key_for_task(task_id))
        if not payload:
            return {"status": states.PENDING, "result": None}
        return self.decode_result(payload)

    def task_result_exists(self, task_id: str) -> bool:
        return bool(self._find_payload(self.get_key_for_task(task_id)))

    def _forget(self, task_id: str) -> Any:
        for key in self._spellings(self.get_key_for_task(task_id)):
            self.delete(key)

    def _save_group(self, group_id: str, result: Any) -> Any:
        self._set_with_state(
            self.get_key_for_group(group_id),
            self.encode({"result": result.as_tuple()}),
            states.SUCCESS,
        )
        return result

    def _delete_group(self, group_id: str) -> Any:
        for key in self._spellings(self.get_key_for_group(group_id)):
            self.delete(key)

    def _restore_group(self, group_id: str) -> Any:
        payload = self._find_payload(self.get_key_for_group(group_id))
        if not payload:
            return None
        meta = self.decode(payload)
        meta["result"] = result_from_tuple(meta["result"], self.app)
        return meta

    # -- many records ------------------------------------------------------------------------

    def _filter_ready(
        self,
        values: Iterable[Any],
        READY_STATES: Any = states.READY_STATES,  # noqa: N803  # Celery's name
    ) -> Iterator[tuple[Any, dict[str, Any]]]:
        for key, payload in values:
            if payload is not None:
                meta = self.decode_result(payload)
                if meta["status"] in READY_STATES:
                    yield key, meta

    def _mget_to_results(
        self,
        values: Any,
        keys: Any,
        READY_STATES: Any = states.READY_STATES,  # noqa: N803  # Celery's name
    ) -> dict[str, dict[str, Any]]:
        pairs = values.items() if hasattr(values, "items") else zip(keys, values, strict=True)
        ready = self._filter_ready(pairs, READY_STATES)
        return {self._strip_prefix(key): meta for key, meta in ready}

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float = 0.5,
        no_ack: bool = True,
        on_message: Callable[..., Any] | None = None,
        on_interval: Callable[[], Any] | None = None,
        max_iterations: int | None = None,
        READY_STATES: Any = states.READY_STATES,  # noqa: N803  # Celery's name
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yield the id and record of each task as it finishes. Raises `TimeoutError`."""
        pending = {bytes_to_str(each) for each in task_ids}
        for task_id in list(pending):
            meta = self._cache.get(task_id)
            if meta is not None and meta["status"] in READY_STATES:
                pending.discard(task_id)
                yield task_id, meta
        polls, waited, timeout = 0, 0.0, effective_timeout(self, timeout)
        while pending:
            own = map(self.get_key_for_task, pending)
            keys = [key for each in own for key in reversed(self._spellings(each))]  # the last wins
            found = self._mget_to_results(self.mget(keys), keys, READY_STATES)
            self._cache.update(found)
            pending.difference_update(found)
            for task_id, meta in found.items():
                if on_message is not None:
                    on_message(meta)
                yield task_id, meta
            polls += 1
            if not pending or (max_iterations and polls >= max_iterations):
                return
            if on_interval is not None:
                on_interval()
            waited += self._pause(waited, timeout, interval)
