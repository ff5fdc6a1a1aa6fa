"""A front end supplies the engine's switches and hooks, and their old names on `App` still work."""

from unittest import mock

import pytest

from taskmq import App, Config
from taskmq.client.front_end import FrontEnd

pytestmark = pytest.mark.unit

SWITCHES = """
    soft_limit_error interrupts_coroutines awaits_sentry explains_mistakes reads_settings_later
    eager_result_codec survives_fork_server kills_jobs_without_lease overlaps_children
    hard_limit_grace child_start_timeout child_factory _report_endings _has_native_tasks _masks_logs
    _waits_out_outages _reuses_revoked_ids _converts_plain_arguments _outcome_publisher
    _kills_after_sigterm
""".split()  # noqa: SIM905  # easier to read
HOOKS = """
    termination_signal recover_outcome failure_of open_journal handle_state handle_from child_call
    child_result_type child_error prepare_children add_signal has_finished signal_transaction
    foreign_task implicit_connection _foreign_jobs _refresh_settings _request_of
""".split()  # noqa: SIM905  # easier to read
MINE = object()


def make(kind=App, **settings):
    return kind(Config(transport="memory://", **settings))


def seen_by_engine(app, old):
    return getattr(app._front_end, old.removeprefix("_"))


def supplying(old, value):
    front_end = type("Supplied", (FrontEnd,), {old.removeprefix("_"): value})
    return type("SupplyingApp", (App,), {"_front_end_class": front_end})


@pytest.mark.parametrize("old", SWITCHES)
def test_an_old_switch_shows_the_front_ends_value(old):
    kind = supplying(old, MINE)
    app = make(kind)
    assert getattr(app, old) is getattr(kind, old) is seen_by_engine(app, old) is MINE
    setattr(app._front_end, old.removeprefix("_"), 3)
    assert getattr(app, old) == seen_by_engine(app, old) == 3


@pytest.mark.parametrize("old", HOOKS)
def test_an_old_hook_calls_the_front_end(old):
    hook = mock.Mock(return_value=MINE)
    method = getattr(make(supplying(old, hook)), old)
    arguments = range(method.__code__.co_argcount - 1)
    assert method(*arguments) is (None if old == "_refresh_settings" else MINE)
    hook.assert_called_once_with(*arguments)


@pytest.mark.parametrize("old", SWITCHES + HOOKS)
def test_a_programs_value_wins_over_the_front_end(old):
    kind = supplying(old, "supplied")
    assert seen_by_engine(make(type("Mine", (kind,), {old: MINE})), old) is MINE

    app = make(kind)
    before = seen_by_engine(app, old)
    for target in (app, kind, App):
        with mock.patch.object(target, old, MINE):
            assert seen_by_engine(app, old) is MINE
        assert seen_by_engine(app, old) == before


def test_an_override_can_call_the_front_end_through_super():
    class Mine(supplying("handle_state", lambda self, value: [value])):
        def handle_state(self, value):
            return [*super().handle_state(value), "mine"]

    assert make(Mine)._front_end.handle_state(1) == [1, "mine"]


def test_an_app_with_two_bases_has_the_front_ends_of_both():
    first, second = supplying("_masks_logs", "first"), supplying("_masks_logs", "second")
    third = supplying("hard_limit_grace", 3.0)
    front_end = make(type("All", (first, second, third), {}))._front_end
    assert (front_end.masks_logs, front_end.hard_limit_grace) == ("first", 3.0)


def test_a_switch_without_an_old_name_can_be_assigned():
    app, other = make(), make()
    app._front_end.default_start_method = MINE
    assert app._front_end.default_start_method is MINE
    assert other._front_end.default_start_method is None


def test_a_job_gets_the_failure_of_an_override():
    class Mine(App):
        def failure_of(self, error, envelope):
            return super().failure_of(KeyError("replaced"), envelope)

    app = make(Mine, eager=True)
    job = app.task(name="divide")(lambda: 1 / 0).delay()
    assert app.transport.get([job.id])[0].failure.message == "'replaced'"


def test_the_old_modules_can_be_imported():
    from taskmq.client.pool_settings import PoolSettings
    from taskmq.client.step_hooks import AfterCommit, StepHooks

    assert issubclass(App, PoolSettings)
    assert issubclass(App, StepHooks)
    assert AfterCommit is not None
