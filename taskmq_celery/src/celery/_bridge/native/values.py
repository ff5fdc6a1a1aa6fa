"""Carry a native task's annotated arguments and results through Celery's serializer."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from taskmq import Task
from taskmq.codec import JSON, TAGGED, Payload
from taskmq.model.argument_conversion import convert

__all__ = ["decode_arguments", "decode_result", "encode_arguments", "encode_result"]


def encode_arguments(
    task: Task[..., Any], args: Sequence[Any], kwargs: dict[str, Any]
) -> tuple[Sequence[Any], dict[str, Any]]:
    """Dataclasses and the like become JSON values, which the annotations restore.

    Without annotations to restore them, arguments are left to Celery's serializer.
    """
    if task._taskmq_spec.converter is None:
        return args, kwargs
    if task._taskmq_spec.type_check is not None:
        task._taskmq_spec.type_check(args, kwargs, task.app.codecs, None)
    return _plain(task, args), _plain(task, kwargs)


def decode_arguments(
    task: Task[..., Any], args: Sequence[Any], kwargs: dict[str, Any]
) -> tuple[Sequence[Any], dict[str, Any]]:
    """The arguments as the annotations name them. Raises `taskmq.errors.DecodeError`."""
    if task._taskmq_spec.converter is None:
        return args, kwargs
    return task._taskmq_spec.converter(_restored(task, args), _restored(task, kwargs))


def encode_result(task: Task[..., Any], value: Any) -> Any:
    """`encode_arguments` for a return value."""
    return value if task._taskmq_spec.result_type is None else _plain(task, value)


def decode_result(task: Task[..., Any] | None, value: Any) -> Any:
    """`decode_arguments` for a return value."""
    if task is None or task._taskmq_spec.result_type is None:
        return value
    return convert(_restored(task, value), task._taskmq_spec.result_type, task.app.codecs.adapters)


def _plain(task: Task[..., Any], value: Any) -> Any:
    return msgspec.json.decode(task.app.codecs.for_annotated.encode(value, JSON).data)


def _restored(task: Task[..., Any], value: Any) -> Any:
    """With the values of registered types (`taskmq.App.register_codec`) decoded."""
    data = msgspec.json.encode(value)
    return task.app.codecs.decode(Payload(TAGGED, data)) if b'"$type"' in data else value
