"""The private names of Django that we use. ``_meta`` and ``_default_manager`` are documented."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from taskmq.base.imports import Library

DJANGO = Library("Django", "django<6.1")


def row_shape(queryset: object) -> Any:
    """The iterable class that makes the queryset's items: models, dicts, tuples or values."""
    return DJANGO.get(queryset, "_iterable_class")


def loaded_items(queryset: object) -> Any:
    """The items of an evaluated queryset. Runs no query."""
    return DJANGO.get(queryset, "_result_cache") or ()


def value_fields(queryset: object) -> Any:
    """The names that were passed to ``values`` or ``values_list``."""
    return DJANGO.get(queryset, "_fields")


def is_from_test_case(block: object) -> bool:
    """Whether ``TestCase`` opened this ``atomic()`` block."""
    feature = "Ignoring the transaction around a Django TestCase"
    name = "_from_testcase"
    return DJANGO.supports(feature, (block, name)) and bool(DJANGO.get(block, name))


def replace_loop_check(
    module: object, wrap: Callable[[Callable[[], object]], Callable[[], object]]
) -> None:
    """Wrap the function of ``django.utils.asyncio`` by which the ORM finds a running event loop."""
    name = "get_running_loop"
    if DJANGO.supports("Using the ORM in a plain hook of an async task", (module, name)):
        setattr(module, name, wrap(DJANGO.get(module, name)))


def has_test_environment(utils: object) -> bool:
    """Whether ``setup_test_environment`` of the module ``django.test.utils`` is in effect."""
    return hasattr(getattr(utils, "_TestState", None), "saved_data")
