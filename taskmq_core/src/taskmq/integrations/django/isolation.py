"""Keep the jobs of Django's tests away from the project's real store."""

from __future__ import annotations

import atexit
import os
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from django.conf import UserSettingsHolder, global_settings, settings

from taskmq import Config, ConfigError
from taskmq.base.clock import StoppableClock, SystemClock
from taskmq.base.drivers.django_private import has_test_environment
from taskmq.base.first_use import SetupLock, once
from taskmq.base.given_transport import GivenTransport
from taskmq.client.runtime import Runtime
from taskmq.integrations.app_settings import config_fields
from taskmq.transport import Transport, known_capabilities

__all__ = ["Isolation", "config_for_tests", "test_settings", "tests_are_running"]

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


class Isolation:
    """Gives one app the memory store and the clock of the current test."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._real_clock = runtime.real_clock
        self._replaced: str | None = None
        """The URL that the test's store stands for."""
        self._opened_in: _Test | None = None
        self._is_under_test = self._is_switching = False
        self._real: tuple[Config, Transport | None] | None = None
        self._lock = SetupLock()

    def follow_test_run(self) -> None:
        """For an app whose config does not come from Django's settings."""
        if self._is_under_test != tests_are_running():
            with self._lock:
                if self._is_under_test != tests_are_running() and not self._is_switching:
                    self._is_switching = True  # closing the app may use its store
                    try:
                        self._restore() if self._is_under_test else self._isolate()
                        self._is_under_test = not self._is_under_test
                    finally:
                        self._is_switching = False
        if self._is_under_test:
            self.follow_test()

    @property
    def has_real_store(self) -> bool:
        """Whether other processes can reach the store that the app has outside of tests."""
        runtime, url = self._runtime, self._runtime.config.transport
        if self._real is not None:
            return True
        if runtime.is_store_given and runtime.opened_store is not None:
            return known_capabilities(runtime.opened_store).shared
        if isinstance(url, GivenTransport):
            return known_capabilities(url.instance).shared
        return url not in ("", MEMORY)

    def _isolate(self) -> None:
        runtime, config = self._runtime, self._runtime.config
        if self.has_real_store and config.transport != test_settings().get("transport"):
            self._real = (config, runtime.opened_store if runtime.is_store_given else None)
            if runtime.is_store_given:
                runtime.opened_store = None  # It stays open, since the app could not reopen it.
            self._switch(config_for_tests(lambda: config, {}), config.transport)

    def _restore(self) -> None:
        if self._real is not None:
            (config, given), self._real = self._real, None
            self._switch(config, None)
            self._runtime.opened_store = given

    def _switch(self, config: Config, replaced: str | None) -> None:
        self.prepare(config, replaced)
        offload = self._runtime.offload
        given = offload.store if offload and not config.payload_store else None
        self._runtime.reconfigure(config, given)

    def prepare(self, config: Config, replaced: str | None) -> None:
        """Call this before the app gets ``config``. In a test run, ``replaced`` is its real URL."""
        is_memory = replaced is not None and config.transport == MEMORY
        self._replaced = replaced if is_memory and replaced != MEMORY else None
        has_test_clock = is_memory and type(self._real_clock) is SystemClock
        self._runtime.real_clock = _tests().clock if has_test_clock else self._real_clock

    def follow_test(self) -> None:
        """Leave the store of an earlier test, unless a worker that outlives that test needs it."""
        runtime, test, store = self._runtime, _tests().current(), self._runtime.own_store
        is_stale = self._opened_in not in (None, test) and store is runtime.opened_store
        if is_stale and store is not None and not store.workers():
            self._opened_in = None
            runtime.app.close()

    def open_store(self) -> Transport | None:
        """Apps that share a real store share the test's store too."""
        runtime, self._opened_in = self._runtime, None
        if runtime.is_eager or self._replaced is None:  # the first makes a lazy app call `prepare`
            return None
        self._opened_in = test = _tests().current()
        empty = runtime.plugins.open_transport(MEMORY, clock=runtime.clock)
        return test.stores.setdefault(self._replaced, empty)


def test_settings() -> dict[str, Any]:
    """The fields of `Config` in ``TASKMQ["TEST"]``. Raises `ConfigError`."""
    given = getattr(settings, "TASKMQ", {})
    return config_fields(given.get("TEST", given.get("test", {})), "settings.TASKMQ['TEST']")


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


class _Test(NamedTuple):
    name: tuple[str, int]
    stores: dict[str, Transport]


class _Tests:
    """Follows the tests of pytest and of Django's runner, which has no hook for their start."""

    def __init__(self) -> None:
        from django.test import SimpleTestCase  # only a test run needs it

        self.clock = StoppableClock()
        self._started = 0
        self._current = _Test(("", -1), {})
        self._lock = SetupLock()
        call = SimpleTestCase.__call__

        def counted(test: object, *args: Any, **kwargs: Any) -> Any:
            self._started += 1
            return call(test, *args, **kwargs)

        SimpleTestCase.__call__ = counted

    def current(self) -> _Test:
        node_id, _, _phase = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")
        with self._lock:
            if self._current.name != (node_id, self._started):
                self._current = _Test((node_id, self._started), {})
                self.clock.reset()
            return self._current


_tests = once(_Tests)
