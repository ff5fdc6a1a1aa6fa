"""Tasks of celery-singleton become unique jobs."""

import pytest
from tests.migrate.test_plan import convert
from tests.migrate.tools import new_module

from taskmq.compat import DuplicateTaskError
from taskmq.errors import ConfigError
from taskmq.testing import isolated, worker_for

SHOP = """from celery import Celery
from celery_singleton import DuplicateTaskError, Singleton, clear_locks

app = Celery("shop", broker="memory://", backend="cache+memory://")

class Strict(Singleton):
    raise_on_duplicate = True

@app.task(base=Singleton)
def plain(value): ...

@app.task(base=Singleton, bind=True, unique_on=["shop"], lock_expiry=60)
def index(self, shop, reason=""): ...

@app.task(base=Strict)
def strict():
    raise KeyError

@app.task(base=Singleton, unique_on="missing")
def wrong(): ...

def start():
    clear_locks(app)
"""


@pytest.fixture(scope="module")
def converted():
    run = convert({"shop.py": SHOP, "requirements.txt": "celery-singleton\n"})
    assert run.result.plan.finished, run.result.plan.blockers
    return run.files["shop.py"]


@pytest.fixture
def shop(converted):
    module = new_module("shop")
    exec(converted, vars(module))  # noqa: S102  # written by the test
    with module.app:
        yield module


@pytest.mark.parametrize("store", ["sqlite", "redis", "postgres"])
def test_equal_calls_share_a_job(shop, store, request, tmp_path):
    is_file = store == "sqlite"
    url = f"sqlite:///{tmp_path}/a.db" if is_file else request.getfixturevalue(f"{store}_url")
    shop.app.conf.broker_url = url
    first = shop.plain.delay({"a": "x" * 5000, "b": 1})
    assert shop.plain.delay({"b": 1, "a": "x" * 5000}).id == first.id
    assert shop.plain.delay(1).id != shop.plain.delay("1").id
    assert shop.index.delay(1, "a").id == shop.index.delay(shop=1).id != shop.index.delay(2).id


def test_an_expired_lock_allows_one_more_job(shop):
    with isolated(shop.app) as clock:
        first = shop.index.delay(1)
        clock.advance(60)
        assert first.id != shop.index.delay(1).id == shop.index.delay(1).id


def test_a_duplicate_raises_until_the_job_has_ended(shop):
    with isolated(shop.app), worker_for(shop.app) as worker:
        first = shop.strict.delay()
        with pytest.raises(DuplicateTaskError) as raised:
            shop.strict.delay()
        assert raised.value.task_id == first.id
        worker.run_until_idle()
        assert shop.strict.delay().id != first.id


def test_the_apps_setting_is_the_default(shop):
    shop.app.conf.singleton_raise_on_duplicate = True
    shop.plain.delay(1)
    with pytest.raises(DuplicateTaskError):
        shop.plain.delay(1)


def test_an_unknown_parameter_is_refused(shop):
    with pytest.raises(ConfigError, match="unique_on names 'missing'"):
        shop.wrong.delay()


@pytest.mark.parametrize(
    "more", ["class Own(Singleton):\n    def generate_lock(self): ...", "app.Task = Singleton"]
)
def test_other_uses_keep_the_library(more):
    run = convert({"shop.py": f"{SHOP}{more}\n"})
    assert not run.result.plan.finished
    assert "@app.engine.task(base=Singleton)" in run.text
