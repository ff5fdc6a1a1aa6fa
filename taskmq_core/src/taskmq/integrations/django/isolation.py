"""Keep the jobs of Django's tests away from the project's real store."""

from __future__ import annotations

import atexit
import os
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

from django.conf import UserSettingsHolder, global_settings, settings

from taskmq import Config, ConfigError
from taskmq.base.drivers.django_private import has_test_environment
from taskmq.base.first_use import once
from taskmq.base.given_transport import GivenTransport

__all__ = ["MEMORY", "config_for_tests", "current_test", "tests_are_running"]

MEMORY = "memory://"
STORES = ("transport", "outbox", "spool", "payload_store")
"""The settings that name a place where real jobs are kept."""


def tests_are_running() -> bool:
    """Whether ``setup_test_environment`` is in effect. Django's runner, its parallel processes and
    pytest-django all call it. It sends no signal, and ``mail.outbox`` can exist without it.
    pytest-django calls it only after it has imported the test modules."""
    if "pytest_django.plugin" in sys.modules and "PYTEST_VERSION" in os.environ:
        return True
    return has_test_environment(sys.modules.get("django.test.utils"))


def config_for_tests(read: Callable[[], Config], test: Mapping[str, Any]) -> Config:
    """The config of ``read`` with the changes ``test``. Of its stores, only those that
    ``override_settings`` has changed remain."""
    config, real = read(), _real_stores(read)
    stores = {name: getattr(config, name) for name in STORES}
    named = {name: url for name, url in stores.items() if url and url not in real}
    if isinstance(given := stores["transport"], GivenTransport):
        named |= {} if given.instance.capabilities.shared else {"transport": given}
    changes: dict[str, Any] = dict.fromkeys(("outbox", "spool", "result")) | {"transport": MEMORY}
    if "transport" not in named and "transport" not in test:
        changes |= {"require": (), "drain_celery": False}
    if config.payload_store is not None:
        changes["payload_store"] = f"file://{_payload_folder().name}"
    return config.replace(**changes | dict(test) | named)


def _real_stores(read: Callable[[], Config]) -> list[object]:
    found: list[object] = [Config().transport]  # from the environment
    # The app's settings may exist only in an override.
    with _without_overrides(), suppress(ConfigError, AttributeError, KeyError):
        config = read()
        found += [getattr(config, name) for name in STORES]
    return [each for each in found if each != MEMORY]


@contextmanager
def _without_overrides() -> Iterator[None]:
    current = own = settings._wrapped
    while isinstance(own, UserSettingsHolder) and own.default_settings is not global_settings:
        own = own.default_settings
    settings._wrapped = own
    try:
        yield
    finally:
        settings._wrapped = current


@once
def _payload_folder() -> tempfile.TemporaryDirectory[str]:
    folder = tempfile.TemporaryDirectory(prefix="taskmq-test-payloads-")
    atexit.register(folder.cleanup)
    return folder


def current_test() -> tuple[str, int]:
    """A value that changes when the next test starts, under pytest or Django's runner."""
    node_id, _, _phase = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")
    return node_id, _test_counter().started


class _TestCounter:
    """Counts Django's test cases as they start. Django has no hook for that."""

    def __init__(self) -> None:
        from django.test import SimpleTestCase  # only a test run needs it

        self.started = 0
        call = SimpleTestCase.__call__

        def counted(test: object, *args: Any, **kwargs: Any) -> Any:
            self.started += 1
            return call(test, *args, **kwargs)

        SimpleTestCase.__call__ = counted


_test_counter = once(_TestCounter)
