"""Celery's API to the engine's: cases that no page needs to show, and that the result works."""

import textwrap
from types import ModuleType

import pytest
from tests.migrate.tools import migrate, new_module, one_line

from taskmq import App
from taskmq.testing import isolated, worker_for

SHARED = "from celery import shared_task\n\n\n"


def native(text: str, unsafe: bool = True, **others: str) -> str:
    files = {"tasks.py": textwrap.dedent(text).lstrip("\n")}
    files |= {f"{name}.py": textwrap.dedent(each).lstrip("\n") for name, each in others.items()}
    run = migrate(files, to="native", unsafe=unsafe)
    assert not run.result.failed
    again = migrate(run.files, to="native", unsafe=unsafe)
    assert again.files == run.files
    return run.files["tasks.py"]


def markers(text: str) -> list[str]:
    return [
        line.partition("TMQ")[2][:3]
        for line in text.splitlines()
        if "# TODO(taskmq-migrate" in line
    ]


@pytest.mark.parametrize(
    ("options", "policy"),
    [
        (
            "max_retries=2, default_retry_delay=5, autoretry_for=(OSError,)",
            "max_attempts=3, base=5, retry_on=(OSError,)",
        ),
        (
            "autoretry_for=[OSError], retry_backoff=True, retry_jitter=False",
            "max_attempts=4, jitter=False, retry_on=(OSError,)",
        ),
        (
            'autoretry_for=(OSError,), retry_kwargs={"max_retries": 1, "countdown": 900}',
            "max_attempts=2, base=900, max_delay=900, retry_on=(OSError,)",
        ),
        (
            "autoretry_for=(OSError,), dont_autoretry_for=(KeyError,), retry_backoff=3, "
            "retry_backoff_max=60, max_retries=LIMIT",
            'max_attempts=LIMIT + 1, base=3, max_delay=60, jitter="full", '
            "retry_on=(OSError,), "
            "give_up_on=(KeyError,)",
        ),
    ],
)
def test_retry_policies(options: str, policy: str) -> None:
    text = native(f"{SHARED}@shared_task({options})\ndef f(): ...\n")
    maker = "Retry" if "retry_backoff" in options else "celery_retry"
    assert f"@task(retry={maker}({policy}))" in one_line(text)


@pytest.mark.parametrize(
    "options",
    [
        "autoretry_for=(OSError,), retry_backoff=factor()",
        "autoretry_for=(OSError,), retry_kwargs=LATER",
        "base=Mine",
        'serializer="pickle"',
        "acks_late=LATE",
        "**options",
        "unheard_of=1",
    ],
)
def test_options_that_cannot_be_translated_keep_their_decorator(options: str) -> None:
    before = f"{SHARED}@shared_task({options})\ndef f(): ...\n"
    text = native(before)
    assert markers(text) == ["110"]
    assert (
        "".join(text.splitlines(keepends=True)[:3])
        + text.splitlines(keepends=True)[-2]
        + (text.splitlines(keepends=True)[-1])
        == before
    )


def test_names_that_are_shadowed_or_mean_something_else_stay() -> None:
    text = """
        from celery import shared_task
        import other


        def shared(shared_task):
            @shared_task
            def inner(): ...


        class Queue:
            def apply_async(self): ...


        def f(self):
            self.retry()
            Pool().apply_async()
            other.chain(1, 2).delay()
        """
    unused_import = "from celery import shared_task\n"
    assert native(text) == textwrap.dedent(text).lstrip("\n").replace(unused_import, "")


def test_periodic_tasks_that_are_added_by_a_receiver_are_schedules() -> None:
    text = native(
        """
        from celery import Celery
        from celery.schedules import crontab

        app = Celery("shop", broker="memory://")


        @app.task
        def check(x=0, y=0): ...


        @app.on_after_configure.connect
        def set_up(sender, **kwargs):
            if True:  # kept
                sender.add_periodic_task(10.0, check.s(1, y=2), name="check", queue="q")


        app.add_periodic_task(crontab(minute=5), check.s())
        """
    )
    assert markers(text) == []
    assert "    if True:  # kept\n" in text
    module = new_module("tasks")
    exec(compile(text, "tasks.py", "exec"), vars(module))  # noqa: S102  # what was written above
    module.app.load()
    assert [each.name for each in module.app.schedules] == ["tasks.check()", "check"]
    assert [each.args for each in module.app.schedules] == [(), (1,)]
    assert module.app.schedules[1].kwargs == {"y": 2}


@pytest.mark.parametrize(
    ("body", "rule"),
    [
        ("sender.add_periodic_task(10, check.s() | check.s())", "161"),
        ("sender.add_periodic_task(10, check.s().set(shadow='a'))", "161"),
        ("sender.add_periodic_task(10, check.s(), routing_key='a')", "161"),
        ("sender.steps.clear()", "118"),
    ],
)
def test_receivers_that_do_something_else_are_marked(body: str, rule: str) -> None:
    text = native(
        f"""from celery import Celery

app = Celery("shop")


@app.task
def check(): ...


@app.on_after_configure.connect
def set_up(sender, **kwargs):
    {body}
"""
    )
    assert markers(text)[0] == rule


PROGRAM = """
from celery import Celery, chain, group
from celery.exceptions import Reject
from celery.utils.log import get_task_logger

logger = get_task_logger(__name__)
app = Celery("shop", broker="memory://", backend="cache+memory://")
app.conf.task_acks_late = True
seen = []


@app.task
def add(x, y):
    return x + y


@app.task(name="shop.total", ignore_result=False)
def total(numbers, factor=1):
    return sum(numbers) * factor


@app.task(bind=True, max_retries=3, default_retry_delay=0)
def flaky(self, times):
    seen.append(self.request.retries)
    if self.request.retries < times:
        raise self.retry(countdown=0)
    return self.request.retries


@app.task(autoretry_for=(OSError,), max_retries=1, default_retry_delay=0)
def broken():
    seen.append("broken")
    raise OSError("no")


@app.task
def refuse():
    raise Reject("not this", requeue=False)


def run_chain():
    return chain(add.s(1, 2), add.s(10)).delay().id


def run_group(numbers):
    return group(add.s(n, n) for n in numbers).delay().results[-1].id


def run_one():
    return add.apply_async((4,), {"y": 5}, countdown=0).id
"""


@pytest.fixture
def program() -> ModuleType:
    """The program above, converted and imported."""
    text = native(PROGRAM.lstrip("\n"))
    assert markers(text) == []
    assert "from celery" not in text
    module = new_module("shop_native")
    exec(compile(text, "shop_native.py", "exec"), vars(module))  # noqa: S102  # what was written above
    return module


def test_the_converted_program_does_what_it_did(program: ModuleType) -> None:
    app: App = program.app
    with isolated(app), worker_for(app) as worker:
        handles = [program.run_chain(), program.run_group([1, 2, 3]), program.run_one()]
        flaky, broken, refused = (
            program.flaky.delay(2),
            program.broken.delay(),
            program.refuse.delay(),
        )
        worker.run_until_idle(timeout=10)
        assert [app.result(each).get(timeout=0) for each in handles] == [13, 6, 9]
        assert flaky.get(timeout=0) == 2
        assert broken.state == "FAILURE"
        assert refused.native.info["dead_reason"] == "not this"
    assert program.seen == [0, "broken", 1, "broken", 2]


@pytest.mark.parametrize(
    ("broker", "given", "converted"),
    [
        ("redis://db", "7", 'celery={"priority": 7}'),
        ("redis://db", "LOW", 'celery={"priority": LOW}'),
        ("amqp://host", "10", 'celery={"priority": 10}'),
        ("sqs://", "7", 'celery={"priority": 7}'),
        ("amqp://host", "7", "priority=7"),
    ],
)
def test_a_priority_keeps_celerys_form_unless_it_means_the_same(
    broker: str, given: str, converted: str
) -> None:
    text = native(
        f"from celery import Celery\n\napp = Celery(broker={broker!r})\n\n\n"
        f"@app.task(priority={given})\ndef f(): ...\n\n\nf.apply_async(priority={given})\n"
    )
    assert f"@app.task({converted})" in text.replace("'", '"')
    assert f"f.apply_async(priority={given})" in text


def test_modules_of_one_name_offer_their_tasks_each() -> None:
    task = "from celery import shared_task\n\n\n@shared_task\ndef {}(): ...\n"
    use = "from . import tasks\n\ntasks.{}.apply_async(countdown=3)\n"
    files = {"shop/__init__.py": ""}
    for part, name in (("mail", "send"), ("orders", "pay")):
        files[f"shop/{part}/__init__.py"] = ""
        files[f"shop/{part}/tasks.py"] = task.format(name)
        files[f"shop/{part}/views.py"] = use.format(name)
    run = migrate(files, to="native", only=("TMQ120",))
    assert "send.submit(" in run.files["shop/mail/views.py"]
    assert "pay.submit(" in run.files["shop/orders/views.py"]


def test_a_field_without_a_counterpart_is_marked() -> None:
    before = (
        "from celery import shared_task\n\n\n@shared_task(bind=True)\ndef work(self):\n"
        "    return not self.request.root_id\n"
    )
    text = migrate({"tasks.py": before}, to="native", only=("TMQ112",)).text
    assert markers(text) == ["112"]


def test_comments_in_what_is_replaced_go_above_the_statement() -> None:
    before = (
        "from celery import shared_task\n\n\nif A:\n    @shared_task(\n"
        "        # two tries\n        max_retries=1,\n        acks_late=True,  # safe\n    )\n"
        "    def work(): ...\n\n\ndef go():\n    if A:\n"
        "        send.apply_async(  # soon\n            args=(1,),  # one\n        )  # done\n\n\n"
        "@shared_task\ndef send(x): ...\n"
    )
    run = migrate({"tasks.py": before}, to="native", only=("TMQ110", "TMQ120"))
    assert run.text == (
        "from taskmq import task\nfrom taskmq.compat import celery_retry\n\n\nif A:\n    # safe\n"
        "    @task(\n        # two tries\n        retry=celery_retry(max_attempts=2),\n    )\n"
        "    def work(): ...\n\n\ndef go():\n    if A:\n"
        "        # soon\n        # one\n        send.submit(1)  # done\n\n\n"
        "@task\ndef send(x): ...\n"
    )
    assert migrate(run.files, to="native", only=("TMQ110", "TMQ120")).files == run.files


def test_a_constant_of_the_module_can_be_the_backoff() -> None:
    options = "autoretry_for=(OSError,), retry_backoff=WAIT"
    assert "base=WAIT" in native(f"{SHARED}WAIT = 30\n@shared_task({options})\ndef f(): ...\n")
    assert "TODO" in native(f"{SHARED}WAIT = 0\n@shared_task({options})\ndef f(): ...\n")
