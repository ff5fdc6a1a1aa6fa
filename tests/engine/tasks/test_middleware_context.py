"""What middleware has set for a job also holds for the jobs that it adds, and for its hooks."""

import os
import threading
from contextlib import contextmanager
from contextvars import ContextVar

import pytest

from taskmq import App, Config, Middleware, Retry, Task, batch, current_task
from taskmq.worker import Worker
from taskmq.workflow import Workflow, group

tenant = ContextVar("tenant", default="public")


@contextmanager
def acting_for(name):
    token = tenant.set(name)
    try:
        yield
    finally:
        tenant.reset(token)


class Tenants(Middleware):
    def before_submit(self, call):
        return call.with_headers({"tenant": tenant.get()})

    def around_run(self, run):
        return acting_for(run.context.headers["tenant"])


class Program:
    def __init__(self, app, file):
        self.app, self.file = app, file

        @app.task(name="save")
        def save(row):
            with file.open("a") as rows:
                rows.write(f"{row}:{tenant.get()}\n")

        self.save = save

    def task(self, name, body, **options):
        async def coroutine():
            return body()

        function = coroutine if self.app.config.pool == "asyncio" else body
        return self.app.task(name=name, **options)(function)

    def with_hooks(self, *names):
        hooks = {name: lambda *_, name=name: self.save.delay(name) for name in names}
        return type("Reporting", (Task,), hooks)

    def rows(self, *work):
        with acting_for("acme"):
            for each in work:
                each.submit()
        Worker(self.app).run_until_idle()
        return sorted(self.file.read_text().split())


@pytest.fixture(params=["solo", "threads", "asyncio", "processes"])
def program(request, tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    config = Config(transport=url, pool=request.param, concurrency=1, start_method="fork")
    with App(config, middleware=[Tenants()]) as app:
        yield Program(app, tmp_path / "rows")


def test_added_jobs_keep_the_tenant(program):
    save, flow = program.save, Workflow("mapped")
    flow.map(save, flow.add(program.task("list", lambda: ["map"])))
    for_other = acting_for("other")(lambda: current_task().replace(save.call("switch")))
    assert program.rows(
        flow,
        program.task("extends", lambda: current_task().extend(save.call("extend"))),
        program.task("groups", lambda: current_task().replace(group(save.call("group")))),
        program.task("replaces", lambda: current_task().replace(save.call("replace"))),
        program.task("switches", for_other),
    ) == ["extend:acme", "group:acme", "map:acme", "replace:acme", "switch:other"]


def test_hooks_keep_the_tenant(program):
    class Alert(Middleware):
        def after_run(self, run, state):
            if state == "FAILED":
                program.save.delay("after_run")

    program.app.add_middleware(Alert())
    hooks = ("after_return", "on_failure", "on_retry", "on_success")
    options = {"base": program.with_hooks(*hooks), "retry": Retry(max_attempts=2, base=0)}
    fails, works = (
        program.task("a", lambda: 1 / 0, **options),
        program.task("b", lambda: 1, **options),
    )
    assert set(program.rows(fails, works)) == {f"{name}:acme" for name in (*hooks, "after_run")}


@pytest.mark.parametrize("program", ["processes"], indirect=True)
@pytest.mark.parametrize("is_broken", [False, True])
def test_the_hooks_of_a_killed_process_keep_the_tenant(program, is_broken, caplog):
    seen = []

    class Timer(Middleware):
        def before_run(self, run):
            seen.append(run.killed)

    class Fragile(Tenants):
        def before_run(self, run):
            assert not (run.killed and is_broken)

    program.app.add_middleware(Timer()), program.app.add_middleware(Fragile())
    base = program.with_hooks("on_failure", "on_lost")
    dies = program.task("dies", lambda: os._exit(3), base=base, max_deliveries=1)
    assert program.rows(dies) == ["on_failure:acme", "on_lost:acme"]
    assert ("middleware failed before the hooks" in caplog.text, seen) == (is_broken, [])


def test_a_replacement_sees_thread_local_state():
    local = threading.local()

    class Schemas(Middleware):
        def before_submit(self, call):
            return call.with_headers(vars(local))

        @contextmanager
        def around_run(self, run):
            local.schema = "acme"
            yield
            del local.schema

    app = App(Config(eager=True), middleware=[Schemas()])
    child = app.task(name="child")(lambda: current_task().headers["schema"])
    parent = app.task(name="parent")(lambda: current_task().replace(child.call()))
    assert parent.delay().get() == "acme"


def test_the_replacement_of_a_task_that_fails_is_reported_as_not_stored():
    events = []

    class Audit(Middleware):
        def after_submit(self, call, job_id):
            events.append(f"stored {call.task.name}")

        def on_submit_error(self, call, error):
            events.append(f"dropped {call.task.name}")

    app = App(Config(eager=True), middleware=[Audit()])
    child = app.task(name="child")(lambda: None)
    app.task(name="parent")(lambda: current_task().replace(child.call()) and 1 / 0).delay()
    assert events == ["stored parent", "dropped child"]


def test_after_run_can_reset_a_variable_from_before_run():
    seen = []

    class Pair(Middleware):
        def before_run(self, run):
            run.data["token"] = tenant.set("acme")

        def after_run(self, run, state):
            tenant.reset(run.data["token"])
            seen.append(tenant.get())

    App(Config(eager=True), middleware=[Pair()]).task(name="job")(lambda: None).delay()
    assert seen == ["public"]


def test_each_item_of_a_batch_and_its_hooks_keep_their_tenant(program):
    def save_all(items):
        program.save("+".join(items))

    async def asave_all(items):
        save_all(items)

    function = asave_all if program.app.config.pool == "asyncio" else save_all
    task = program.app.task(base=program.with_hooks("on_success"))(batch(2, wait=600)(function))
    with acting_for("other"):
        task.delay("a")
    assert program.rows(task.call("b"), task.call("c")) == [
        "a:other",
        "b+c:acme",
        "on_success:acme",
        "on_success:acme",
        "on_success:other",
    ]
