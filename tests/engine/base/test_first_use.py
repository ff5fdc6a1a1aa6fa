"""The locks and caches for set-up that several threads may start together."""

import importlib
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskmq.base import first_use
from taskmq.base.first_use import SetupLock, cached_property, once

pytestmark = pytest.mark.unit


def test_the_lock_is_reentrant_and_free_after_an_error():
    lock = SetupLock()
    with lock:
        with pytest.raises(KeyError), lock:
            raise KeyError
        assert lock.is_held
    assert not lock.is_held


def test_a_thread_that_the_holder_waits_for_enters_with_one_warning(monkeypatch, caplog):
    monkeypatch.setattr(first_use, "MAX_WAIT", 0)
    lock = SetupLock()

    def enter_twice():
        for _ in range(2):
            with lock:
                pass

    with ThreadPoolExecutor() as threads, lock:
        threads.submit(enter_twice).result(30)
        assert lock.is_held
    assert caplog.messages == [first_use.STILL_SETTING_UP]


def test_a_thread_in_an_import_waits_less(monkeypatch, tmp_path, request):
    monkeypatch.setattr(first_use, "IMPORT_WAIT", 0)
    monkeypatch.syspath_prepend(tmp_path)
    request.addfinalizer(lambda: sys.modules.pop("takes_the_lock", None))
    source = "from taskmq.base import first_use\nwith first_use.driver_imports: entered = True"
    (tmp_path / "takes_the_lock.py").write_text(source)
    with ThreadPoolExecutor() as threads, first_use.driver_imports:
        assert threads.submit(importlib.import_module, "takes_the_lock").result(30).entered


@pytest.mark.real_start
def test_a_lock_from_before_gevents_patches_excludes_greenlets(launcher):
    order = launcher.ask("""
        import json
        from taskmq.base.first_use import SetupLock

        lock, order = SetupLock(), []
        with lock:
            from gevent import joinall, monkey, sleep, spawn

            monkey.patch_all()
            with lock:
                pass

        def enter(name):
            with lock:
                order.append(name)
                sleep(0.01)
                order.append(name)

        joinall([spawn(enter, name) for name in "ab"])
        print(json.dumps(order))
    """)
    assert order == list("aabb")


def test_once_tries_again_after_an_error_and_then_keeps_the_result():
    outcomes = iter([None, "result"])
    function = once(lambda: next(outcomes).upper())
    with pytest.raises(AttributeError):
        function()
    assert [function(), function()] == ["RESULT", "RESULT"]


def test_threads_that_compute_a_property_together_get_one_value():
    barrier = threading.Barrier(2, timeout=30)

    class Owner:
        @cached_property
        def value(self):
            return [barrier.wait()]

    owner = Owner()
    with ThreadPoolExecutor() as threads:
        first, second = threads.map(lambda _: owner.value, range(2))
    assert first is second
