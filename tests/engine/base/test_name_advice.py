"""An error about one of Celery's names says what to write instead."""

import re
from contextlib import closing

import pytest

import taskmq
from taskmq import App, Config, ConfigError, Result, Retry, Task, TaskContext
from taskmq.base.name_advice import WORDS
from taskmq.cli.main import main
from taskmq.integrations.app_settings import read_settings
from taskmq.jobs.options import OPTION_NAMES
from taskmq.tasks.task import POLICY

app = App(Config(eager=True, eager_propagates=True))
add = app.task(name="add")(lambda x: x)
within = app.task(name="within")(lambda name: CONTEXT_USES[name](taskmq.current_task()))
CONTEXT_USES = {"retries": lambda ctx: ctx.retries, "exc": lambda ctx: ctx.retry(exc=OSError())}


@pytest.mark.parametrize(
    ("mistake", "kind", "instead"),
    [
        (lambda: app.task(max_retries=3)(print), ConfigError, "retry=Retry(max_attempts"),
        (lambda: add.call(1).options(countdown=3), ConfigError, "eta="),
        (lambda: add.submit(1, countdown=3), TypeError, "eta="),
        (lambda: add.delay(1, countdown=3), TypeError, "eta="),
        (lambda: add.submit(args=[1]), TypeError, "the arguments themselves"),
        (lambda: add.apply_async, AttributeError, "task.submit("),
        (lambda: add.call(1).delay, AttributeError, "call.submit()"),
        (lambda: add.delay(1).status, AttributeError, "result.state"),
        (lambda: add.delay(1).get(interval=1), TypeError, "no argument"),
        (lambda: within.delay("retries"), AttributeError, "ctx.attempt"),
        (lambda: within.delay("exc"), TypeError, "ctx.retry(error="),
        (lambda: app.send_task, AttributeError, "app.call("),
        (lambda: App("shop", broker="memory://"), TypeError, "App(Config(transport"),
        (lambda: Retry(max_retries=3), TypeError, "retry=Retry(max_attempts"),
        (lambda: Config(broker_url="memory://"), ConfigError, "transport"),
        (lambda: Config(pool="prefork"), ConfigError, "processes"),
        (lambda: Config.from_env({"TASKMQ_BROKER_URL": "x"}), ConfigError, "transport"),
        (lambda: read_settings({"CELERY_BROKER_URL": "x"}, "TASKMQ"), ConfigError, "transport"),
        (lambda: taskmq.shared_task, AttributeError, "@task"),
    ],
)
def test_the_error_keeps_its_type_and_gives_our_name(mistake, kind, instead):
    with pytest.raises(kind, match=re.escape(f"is Celery's name: use {instead}")):
        mistake()


def test_an_app_is_not_given_a_name():
    with pytest.raises(ConfigError, match="App takes a Config"):
        App("shop")


@pytest.mark.parametrize(
    ("command", "instead"),
    [
        ("worker -l info", "--log-level"),
        ("-A tasks:app worker --loglevel=info", "--log-level"),
        ("-l info worker", "--log-level"),
        ("worker -Ofair", "no flag"),
        ("call add --countdown 5", "--eta"),
        ("flower", "taskmq web"),
    ],
)
def test_flags_and_commands(capsys, command, instead):
    with pytest.raises(SystemExit, match="2"):
        main(command.split())
    assert f"is Celery's name: use {instead}" in capsys.readouterr().err


def test_the_table_has_none_of_our_own_names():
    assert not WORDS["option"].keys() & {*OPTION_NAMES, *POLICY}
    assert not WORDS["setting"].keys() & Config.__dataclass_fields__.keys()
    for place, kind in (("task", Task), ("app", App), ("result", Result), ("context", TaskContext)):
        assert not [name for name in WORDS[place] if hasattr(kind, name)]


def test_celerys_attributes_stay_absent_and_can_be_defined():
    class Mixin:
        max_retries = 7

        def apply(self):
            return "mine"

    class Own(Task, Mixin):
        def s(self):
            return "own"

    task = Own()
    task.si = "set"
    assert (task.max_retries, task.apply(), task.s(), task.si) == (7, "mine", "own", "set")
    assert not hasattr(task, "apply_async")
    assert "apply_async" not in dir(task)
    assert {"apply", "s", "si"} <= set(dir(task))


@pytest.mark.parametrize("kind", [App, Task, Result, TaskContext])
def test_every_attribute_that_a_class_lists_can_be_read(kind):
    assert [name for name in dir(kind) if not hasattr(kind, name)] == []


def test_a_property_keeps_its_own_error_and_a_mixin_can_forward():
    class Forwarding:
        def __getattr__(self, name):
            return name.upper()

    class Broken(Task):
        @property
        def size(self):
            return self.name.missing

    assert type("Own", (Task, Forwarding), {})().apply == "APPLY"
    with pytest.raises(AttributeError, match="missing"):
        type("Named", (Broken,), {"name": "t"})().size  # noqa: B018  # the access raises


def test_an_inspection_in_place_of_a_job_id(capsys, tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    with closing(App(Config(transport=url))) as app:
        app.check_connection()
    assert main(["inspect", "active", "--transport", url]) != 0
    assert "use taskmq jobs --state running" in capsys.readouterr().err
