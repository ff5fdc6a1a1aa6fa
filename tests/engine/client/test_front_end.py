"""A front end supplies the engine's switches and hooks."""

import pytest

from taskmq import App, Config
from taskmq.client.front_end import FrontEnd

pytestmark = pytest.mark.unit


def make(kind=App, **settings):
    return kind(Config(transport="memory://", **settings))


def supplying(**members):
    front_end = type("Supplied", (FrontEnd,), members)
    return type("SupplyingApp", (App,), {"_front_end_class": front_end})


def test_an_app_with_several_bases_has_the_front_ends_of_all():
    bases = supplying(masks_logs="a"), supplying(masks_logs="b"), supplying(hard_limit_grace=3.0)
    front_end = make(type("All", bases, {}))._runtime.front_end
    assert (front_end.masks_logs, front_end.hard_limit_grace) == ("a", 3.0)


def test_an_assigned_switch_changes_one_app():
    app, other = make(), make()
    app._runtime.front_end.hard_limit_grace = 3.0
    assert (app._runtime.front_end.hard_limit_grace, other._runtime.front_end.hard_limit_grace) == (
        3.0,
        0.0,
    )


def test_a_method_of_an_app_class_never_replaces_a_hook():
    class Mine(App):
        def failure_of(self, order):
            return order

    app = make(Mine, eager=True)
    job = app.task(name="divide")(lambda: 1 / 0).delay()
    assert app.transport.get([job.id])[0].failure.message == "division by zero"
