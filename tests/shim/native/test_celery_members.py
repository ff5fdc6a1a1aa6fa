"""Code that gets a native task of a Celery app can use it as Celery's own task."""

import copy
import functools
import inspect
from unittest import mock

import pydantic
import pytest
from tests.shim.native.test_in_process import app  # noqa: F401  # a fixture

import taskmq
from celery import Celery, Task, _state, current_task
from celery.exceptions import Retry
from taskmq import ConfigError

pytestmark = pytest.mark.usefixtures("app")


@pytest.fixture(params=["celery", "shared", "of the app"])
def declare(request):
    """Declares the same task in Celery's form, and in both native ones."""
    own = _state.get_current_app()
    name = request.node.name

    def declare(bind=True, base=None, **options):
        if request.param == "celery":
            return own.task(bind=bind, base=base, name=name, **options)
        maker = taskmq.task if request.param == "shared" else own.engine.task
        return maker(bind=bind, base=base, name=name, convert=False, celery=options)

    return declare


def test_a_helper_reads_the_request_and_retries(declare):
    def back_off(task, seen):
        seen.append((task.request.retries, task.request.args, task.request.get("root_id", 0) != 0))
        if task.request.retries < task.max_retries:
            raise task.retry(args=[task.request.retries + 10], countdown=0)
        return task.app is _state.get_current_app(), task == current_task._get_current_object()

    seen = []
    work = declare(max_retries=1)(lambda self, value: back_off(self, seen))
    assert work.delay(1).get() == (True, True)
    assert [(count, list(args)) for count, args, _ in seen] == [(0, [1]), (1, [10])]


def test_automatic_retries_add_to_those_of_the_base(declare):
    class Patient(Task):
        autoretry_for = (KeyError,)

    @declare(base=Patient, max_retries=5)
    def work(self):
        return {5: "done"}[self.request.retries]

    assert work.delay().get() == "done"


def test_the_body_and_the_base_share_private_state_and_hidden_names(declare):
    class Client(Task):
        _client = None
        timeout = 7

        def _read(self):
            return self._client

    @declare(base=Client, rate_limit="0.5/s", unique="mine")
    def work(self):
        self._client = "open"
        return self._read(), self.timeout, self.rate_limit, self.unique

    assert work() == ("open", 7, "0.5/s", "mine")


def test_hooks_take_celerys_arguments(declare):
    seen = []

    def failed(self, exc, task_id, args, kwargs, einfo):
        seen.append((type(exc), task_id))

    work = declare(on_failure=failed)(lambda self: 1 / 0)
    work.apply(task_id="a")
    work.on_failure(KeyError(), "b", (), {}, None)
    assert seen == [(ZeroDivisionError, "a"), (KeyError, "b")]


def test_a_mock_of_retry_sees_automatic_retries_and_is_undone(declare):
    work = declare(autoretry_for=(ZeroDivisionError,))(lambda self: 1 / 0)
    with mock.patch.object(work, "retry", side_effect=Retry) as retry, pytest.raises(Retry):
        work()
    assert isinstance(retry.call_args.kwargs["exc"], ZeroDivisionError)
    with pytest.raises(ZeroDivisionError):
        work()


def test_a_spy_on_delay_sees_each_call_once_and_is_undone(declare):
    work = declare()(lambda self: 1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(work, "delay", spy := mock.Mock(wraps=work.delay))
        assert work.delay().get() == work.app.tasks[work.name].delay().get() == 1
    assert (work.delay().get(), spy.call_count) == (1, 2)


def test_a_base_sees_the_parameters_behind_a_decorator(declare):
    def lock(shop, day=1): ...

    work = declare(bind=False)(functools.wraps(lock)(lambda *args, **kwargs: None))
    assert list(inspect.signature(work.run).parameters) == ["shop", "day"]


@pytest.mark.parametrize("options", [{}, {"autoretry_for": (OSError,)}])
@pytest.mark.parametrize("bind", [False, True])
def test_run_and_its_wrappers_have_the_functions_parameters(declare, bind, options):
    def plain(shop, day=1): ...

    def bound(self, shop, day=1): ...

    work = declare(bind=bind, **options)(bound if bind else plain)
    for run in (work.run, functools.wraps(work.run)(lambda: None)):
        assert inspect.signature(run).bind(7).arguments == {"shop": 7}
    if not options:
        assert inspect.getfullargspec(work.run).args == ["self"] * bind + ["shop", "day"]


def test_an_option_that_is_not_set_is_missing_and_wrong_arguments_get_celerys_error(declare):
    work = declare()(lambda self, value: 1)
    assert (getattr(work, "queue", "usual"), getattr(work, "timeout", 30)) == ("usual", 30)
    with pytest.raises(TypeError, match="missing 1 required positional argument: 'value'"):
        work.delay()


def test_the_use_of_an_apps_own_task_does_not_finalize_the_app():
    with Celery(broker="memory://", set_as_current=False) as shop:
        early, late = (shop.engine.task(name=name)(lambda: 1) for name in "ab")
        assert (early.s().task, shop.finalized) == ("a", False)
        shop.Task = type("InContext", (shop.Task,), {"has_context": True})
        assert (hasattr(early, "has_context"), late.has_context) == (False, True)


def test_a_test_sets_the_fields_of_the_request(declare):
    work = declare()(lambda self: (self.request.id, self.request.retries, self.request.mine))
    work.request.id, work.request.retries, work.request.mine = "a", 2, 3
    assert work.run() == ("a", 2, 3)
    assert vars(copy.copy(work.request))["mine"] == 3
    request = mock.Mock(id="b", retries=1, mine=0)
    with mock.patch.object(Task, "request", request):
        assert work.run() == ("b", 1, 0)


def test_a_test_calls_the_function_with_its_own_self(declare):
    work = declare()(lambda self, value: (self.max_retries, value))
    own = mock.Mock(max_retries=9)
    assert work.__wrapped__(1) == (3, 1)
    assert work.__wrapped__.__func__(own, 1) == work.run.__func__(own, 1) == (9, 1)


class Order(pydantic.BaseModel):
    count: int


def test_pydantic_arguments_are_validated(declare):
    @declare(bind=False, pydantic=True)
    def double(order: "Order") -> Order:
        return Order(count=order.count * 2)

    assert double.delay({"count": "2"}).get() == {"count": 4}


def test_the_apps_class_names_a_task_that_has_no_name(monkeypatch):
    class Shop(Celery):
        def gen_task_name(self, name, module):
            return f"shop.{name}"

    def pack(): ...

    def ship(): ...

    shared = taskmq.task(pack, celery={})
    with Shop(broker="memory://", set_as_current=False) as shop:
        monkeypatch.setattr(_state._tls, "current_app", shop)
        own = shop.engine.task(ship)
        named = shop.engine.task(ship, name=f"{__name__}.ship")
        assert (shared.name, own.name, named.name) == ("shop.pack", "shop.ship", f"{__name__}.ship")
        assert {"shop.pack", "shop.ship"} <= shop.tasks.keys()
        assert shared.s().task == "shop.pack"


class Labelled(Task):
    label = "own"


class WithDefaults(Celery):
    def task(self, *args, **options):
        return super().task(*args, **{"base": Labelled, "soft_time_limit": 1, **options})


class Wrapping(Celery):
    def task(self, **options):
        if options["name"].startswith("celery."):
            return super().task(**options)
        declare = super().task(base=Labelled, **options)
        return lambda body: declare(functools.wraps(body)(lambda *args: body(*args) + 1))


@pytest.mark.parametrize(("kind", "result"), [(WithDefaults, 2), (Wrapping, 3)])
def test_an_apps_own_task_method_sees_native_tasks(kind, result):
    with kind(broker="memory://", set_as_current=False) as shop:
        work = shop.engine.task(name="own", timeout=5, celery={"max_retries": 7})(lambda x: x)
        assert issubclass(type(work), taskmq.Task)
        assert (work.label, work.max_retries, work.soft_time_limit) == ("own", 7, 5)
        assert work.apply((2,)).get() == result
        assert not issubclass(type(shop.tasks["celery.chord_unlock"]), taskmq.Task)


def test_a_task_is_native_although_the_apps_own_method_does_not_declare_it():
    with Celery(broker="memory://", set_as_current=False) as shop:
        shop.task = lambda function: function
        assert shop.engine.task(lambda: 1).apply().get() == 1


def test_a_definition_that_runs_again_gives_the_first_task():
    def define():
        return _state.get_current_app().engine.task(name="once")(lambda: 1)

    assert define() is define()
    with pytest.raises(ConfigError, match="once"):
        _state.get_current_app().engine.task(name="once")(lambda: 2)


def test_a_native_app_refuses_celerys_options():
    with taskmq.App(taskmq.Config(transport="memory://")) as native:
        with pytest.raises(ConfigError, match=r"celery=\{'max_retries'.* needs a Celery app"):
            native.task(celery={"max_retries": 1})(lambda: 1)
        with pytest.raises(ConfigError, match="must be a dict"):
            native.task(celery=True)(lambda: 1)
