"""Carry a native task's annotated arguments and results through Celery's serializer."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from taskmq import Task
from taskmq.codec.argument_conversion import convert
from taskmq.codec.typed_values import DECODERS, QUOTED_TAG, TAG, VALUE, Tag, tag_of_dict
from taskmq.jobs.envelope import Dependency

__all__ = ["decode_arguments", "decode_result", "encode_arguments", "encode_result"]

KOMBU_TYPES = {
    name: DECODERS[name]
    for name in ("$bytes", "$date", "$datetime", "$decimal", "$time", "$uuid", "$zoned")
}
"""The decoders of the tags whose types Celery's JSON keeps. Of a zone, it keeps the offset."""


def encode_arguments(
    task: Task[..., Any],
    args: Sequence[Any],
    kwargs: dict[str, Any],
    after: Sequence[Dependency] = (),
) -> tuple[Sequence[Any], dict[str, Any]]:
    """Dataclasses and the like become JSON values, which the annotations restore.

    Without annotations to restore them, arguments are left to Celery's serializer.
    """
    spec = task._taskmq_spec
    if spec.converter is None or spec.type_check is None:
        return args, kwargs
    written, named = spec.type_check.write(args, kwargs, task._taskmq_app().codecs, after)
    return _plain(written), _plain(named)


def decode_arguments(
    task: Task[..., Any], args: Sequence[Any], kwargs: dict[str, Any]
) -> tuple[Sequence[Any], dict[str, Any]]:
    """The arguments as the annotations name them. Raises `taskmq.errors.DecodeError`."""
    if task._taskmq_spec.converter is None:
        return args, kwargs
    return task._taskmq_spec.converter(_restored(task, list(args)), _restored(task, kwargs))


def encode_result(task: Task[..., Any], value: Any, *, is_json_input: bool = False) -> Any:
    """`encode_arguments` for a return value. If it ``is_json_input`` of another task, which may
    have no annotations, the types that Celery's JSON keeps are left to it."""
    check = task._taskmq_spec.result_check
    if check is None or check.hint is None:
        return value
    if is_json_input:
        with suppress(KeyError):
            return _plain(check.write(value, task._taskmq_app().codecs, is_input=True), _for_kombu)
    # Celery's AsyncResult would show a tag as a dict.
    return _plain(check.write(value, task._taskmq_app().codecs, keeps_zones=False))


def decode_result(task: Task[..., Any] | None, value: Any) -> Any:
    """`decode_arguments` for a return value."""
    if task is None or task._taskmq_spec.result_type is None:
        return value
    return convert(
        _restored(task, value), task._taskmq_spec.result_type, task._taskmq_app().codecs.adapters
    )


def _plain(tree: Any, written: Callable[[Tag], Any] = Tag.as_dict) -> Any:
    """A message does not say whether it has tags, so a dict with a tag's key is always wrapped. A
    whole tag is not, since a retry or a chain passes on values that are encoded already."""
    if isinstance(tree, dict) and TAG in tree and tree.keys() != {TAG, VALUE}:
        tree = tag_of_dict(list(tree.items()))
    if type(tree) is Tag:
        return written(Tag(tree.name, _plain(tree.value, written)))
    if isinstance(tree, dict):
        return {key: _plain(item, written) for key, item in tree.items()}
    return [_plain(item, written) for item in tree] if isinstance(tree, (list, tuple)) else tree


def _for_kombu(tag: Tag) -> Any:
    """Raises ``KeyError`` for a type that Celery's JSON would change."""
    return KOMBU_TYPES[tag.name](tag.value)


def _restored(task: Task[..., Any], value: Any) -> Any:
    """With its tags decoded."""
    return (
        task._taskmq_app().codecs.untag(value)
        if QUOTED_TAG in msgspec.json.encode(value)
        else value
    )
