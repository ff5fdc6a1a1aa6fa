"""App-wide defaults: time limits, calls by name, and errors in eager mode."""

import pytest

from taskmq import App, Config

pytestmark = pytest.mark.unit


def test_time_limits_of_the_config_apply_unless_a_task_has_its_own():
    app = App(Config(transport="memory://", task_timeout="5s", task_hard_timeout=9))
    own = app.task(name="own", timeout=2)(lambda: None)
    plain, special = (
        app._runtime.seal(each, 0).envelope for each in (app.call("elsewhere"), own.call())
    )
    assert (plain.timeout, plain.hard_timeout, special.timeout) == (5, 9, 2)
    assert "elsewhere" not in app.tasks


@pytest.mark.parametrize("propagates", [True, False])
def test_an_eager_failure_is_raised_only_on_request(propagates):
    app = App(Config(eager=True, eager_propagates=propagates))
    divide = app.task(name="divide")(lambda x: 1 / x)
    if propagates:
        with pytest.raises(ZeroDivisionError):
            divide.delay(0)
    else:
        assert divide.delay(0).state == "FAILED"
    assert divide.delay(2).get() == 0.5
