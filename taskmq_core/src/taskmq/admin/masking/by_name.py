"""Mask the parts of a JSON value that have a secret name."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from typing import Any

from taskmq.jobs.argument_reprs import REPR_KEYS

from .mapped_calls import mask_items
from .names import SecretNames
from .parameters import Parameters
from .reprs import hides_values, mask_omitted
from .secrets import MASK, leaves

__all__ = ["NameMasking"]


class NameMasking:
    """Its methods return masked copies, and add the masked values to ``found``."""

    def __init__(self, parameters_of: Callable[[str], Parameters], names: SecretNames) -> None:
        self._parameters_of, self._names = parameters_of, names
        self.found: set[str] = set()

    def value(self, value: Any) -> Any:
        if isinstance(value, dict):
            if isinstance(value.get("task"), str) and isinstance(value.get("args"), list):
                value = self._nested_call(value)
            return {name: self.named(name, item) for name, item in value.items()}
        if isinstance(value, (list, tuple)):
            if len(value) == 2 and isinstance(value[0], str):  # such as an HTTP header
                return [self.value(value[0]), self.named(value[0], value[1])]
            return [self.value(item) for item in value]
        if isinstance(value, str) and value.startswith(("{", "[")):
            return self._json_text(value)
        return value

    def named(self, name: object, value: Any) -> Any:
        """The value of a parameter or a dict entry. Flags and empty values are no secrets."""
        if name in REPR_KEYS.values():  # it repeats the arguments
            return MASK
        if name not in self._names or isinstance(value, bool) or value in (None, "", [], {}):
            return self.value(value)
        is_tagged = isinstance(value, dict) and "__value__" in value
        self.found.update(leaves(value["__value__"] if is_tagged else value))
        return MASK

    def positional(self, parameters: Parameters, args: Any) -> Any:
        if not isinstance(args, (list, tuple)):
            return self.value(args)
        return [self.named(parameters.name_at(n), item) for n, item in enumerate(args)]

    def mapped_items(self, task: str, kwargs: Any) -> Any:
        """See `mask_items`."""
        return mask_items(
            task, kwargs, lambda name: partial(self.positional, self._parameters_of(name))
        )

    def _nested_call(self, call: dict[str, Any]) -> dict[str, Any]:
        """A Celery signature, such as the next task of a chain."""
        call, options = dict(call), call.get("options")
        for field, key in REPR_KEYS.items():
            text = options.get(key) if isinstance(options, dict) else None
            if isinstance(text, str) and field in call and hides_values(text, call[field]):
                call[field] = mask_omitted(text, call[field], self.found)
        if "kwargs" in call:
            call["kwargs"] = self.mapped_items(call["task"], call["kwargs"])
        # A predecessor's result may come first, so the arguments may start at either position.
        parameters = self._parameters_of(call["task"])
        args = self.positional(parameters, call["args"])
        if not call.get("immutable"):
            args = self.positional(parameters.without([0]), args)
        return {**call, "args": args}

    def _json_text(self, text: str) -> str:
        try:
            value = json.loads(text)
        except ValueError:
            return text
        masked = self.value(value)
        return text if masked == value else json.dumps(masked, ensure_ascii=False)
