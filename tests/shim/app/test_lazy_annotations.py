"""From Python 3.14 on, annotations may name types that exist only for a type checker."""

import sys
from typing import TYPE_CHECKING

import pytest
from pydantic import BaseModel

from celery import signals
from celery._bridge.engine import engine_for
from celery.utils import functional
from taskmq.admin.masking.parameters import parameters_of

if TYPE_CHECKING:
    from decimal import Decimal

pytestmark = pytest.mark.skipif(sys.version_info < (3, 14), reason="needs lazy annotations")


def test_a_task_is_declared_checked_and_retried(app, work):
    @app.task(bind=True, autoretry_for=[KeyError], default_retry_delay=0)
    def charge(self, amount: Decimal, rows: int[str] = 0, count: int = 1) -> sys.Absent:
        return {1: amount}[self.request.retries]

    with pytest.raises(TypeError, match="amount"):
        charge.delay()
    result = charge.delay(5)
    work(app)
    assert result.get(0.1) == 5
    assert list(charge.__annotations__) == ["amount", "rows", "count", "return"]
    assert parameters_of(engine_for(app)._runtime, charge.name).positional == (
        "amount",
        "rows",
        "count",
    )


def test_a_signal_handler_and_an_error_callback_are_called(app, work):
    seen = []

    @app.task
    def fail():
        raise KeyError

    @app.task
    def on_error(request: Decimal, error, traceback):
        seen.append("callback")

    def on_failure(sender: Decimal, **_):
        seen.append("signal")

    signals.task_failure.connect(on_failure)
    try:
        fail.apply_async(link_error=on_error.s())
        work(app)
    finally:
        signals.task_failure.disconnect(on_failure)
    assert sorted(seen) == ["callback", "signal"]


def test_a_model_beside_an_unknown_name_is_validated(app):
    class Order(BaseModel):
        number: int

    @app.task(pydantic=True)
    def ship(order: Order, fee: Decimal):
        return order.number + fee

    assert ship({"number": 1}, 2) == 3


def test_the_function_helpers_read_the_parameters():
    def charge(amount: Decimal, currency): ...

    assert [functional.arity_greater(charge, n) for n in (1, 2)] == [True, False]
    assert functional.fun_takes_argument("amount", charge)
    assert not functional.fun_accepts_kwargs(charge)
