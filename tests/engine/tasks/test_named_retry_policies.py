"""``retry="name"`` refers to ``Config.retry_policies``."""

import pytest

from taskmq import App, Config, ConfigError, Retry, Task
from taskmq.frontend.lazy_app import LazyApp
from taskmq.testing import FakeClock, worker_for

NETWORK = Retry(max_attempts=4, base="1m", backoff="fixed", jitter=False)


def fail():
    raise ConnectionError("no answer")


@pytest.fixture
def lazy(monkeypatch):
    monkeypatch.setattr("taskmq.app.set_adopter", lambda app: None)
    return LazyApp(lambda: Config(eager=True, retry_policies={"network": NETWORK}))


def test_a_job_is_retried_by_the_policy_that_its_task_names():
    config = Config(transport="memory://", retry_policies={"network": NETWORK})
    app = App(config, clock=FakeClock())
    result = app.task(retry="network")(fail).delay()
    with worker_for(app) as worker:
        worker.advance("179s")
        assert not result.ready()
        worker.advance("1s")
    assert (result.failed(), result.info["attempt"]) == (True, 4)


def test_a_class_names_a_policy_and_default_can_be_replaced():
    app = App(Config(transport="memory://", retry_policies={"default": NETWORK}))

    class Fetch(Task):
        retry = "default"

    assert app.register(Fetch).policy.retry == NETWORK
    assert App(Config(transport="memory://")).task(retry="default")(fail).policy.retry == Retry()


def test_an_unknown_name_is_refused_when_the_task_is_declared():
    app = App(Config(transport="memory://", retry_policies={"network": NETWORK}))
    with pytest.raises(ConfigError, match=r"got 'netwrok'; did you mean 'network'"):
        app.task(retry="netwrok")(fail)
    assert not len(app.tasks)


def test_a_policy_must_be_a_retry():
    with pytest.raises(ConfigError, match=r"retry_policies\['network'\] must be a Retry, got 5"):
        Config(retry_policies={"network": 5})


def test_a_task_can_be_declared_before_its_app_has_settings(lazy):
    assert lazy.task(retry="network")(fail).delay().info["attempt"] == 4


def test_an_app_with_late_settings_refuses_an_unknown_name_when_it_loads(lazy):
    task = lazy.task(retry="netwrok")(fail)
    with pytest.raises(ConfigError, match="did you mean 'network'"):
        lazy.load()
    with pytest.raises(ConfigError, match="has no policy 'netwrok'"):
        task.policy.retry.delay_after(1, OSError())
