"""Progress reports and middleware on real stores and pools."""

import json
import os

import pytest

from taskmq import App, Config, MessageTooLarge, Middleware, current_task
from taskmq.cli.main import main
from taskmq.plugins import open_transport
from taskmq.testing import FakeClock, worker_for
from taskmq.testing.wrapper import TransportWrapper
from taskmq.transport.documents import progress
from taskmq.worker import Worker


class Inject(Middleware):
    def before_run(self, run):
        run.kwargs["total"] = 3


def report(total=None):
    current_task().progress("STEP", {"done": 1})
    current_task().progress("STEP", {"done": total})


async def areport(total=None):
    await current_task().aprogress("STEP", {"done": total})


@pytest.mark.parametrize(
    ("store", "pool"),
    [
        ("memory", "solo"),
        ("memory", "asyncio"),
        ("memory", "processes"),
        ("sqlite", "processes"),
        ("redis", "threads"),
        ("postgres", "threads"),
    ],
)
def test_progress_works_on_every_store_and_pool(store, pool, request, tmp_path):
    embedded = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    url = embedded.get(store) or request.getfixturevalue(f"{store}_url")
    config = Config(transport=url, pool=pool, concurrency=1, start_method="fork")
    with App(config, middleware=[Inject()]) as app:
        result = app.task(areport if pool == "asyncio" else report).delay()
        assert result.progress is None
        Worker(app).run_until_idle()
        assert result.successful()
        assert (result.progress.state, result.progress.meta) == ("STEP", {"done": 3})
        result.forget()
        assert app.transport.documents(progress.KIND) == []


def test_middleware_is_notified_of_a_killed_process():
    seen = []

    class Watch(Middleware):
        def after_run(self, run, state):
            seen.append((run.killed, run.args, type(run.error).__name__, state))

    config = Config(transport="memory://", pool="processes", concurrency=1, start_method="fork")
    app = App(config, middleware=[Watch()])
    app.task(name="die", max_deliveries=1)(lambda code: os._exit(code)).delay(3)
    Worker(app).run_until_idle()
    assert seen == [(True, [3], "WorkerLost", "FAILED")]


def test_workers_delete_the_reports_of_finished_jobs():
    app = App(Config(transport="memory://"), clock=FakeClock())
    result = app.task(report).delay()
    with worker_for(app) as worker:
        worker.run_until_idle()
    progress.prune(app.transport, app._runtime.clock.now() + progress.KEPT_FOR - 1)
    assert result.progress is not None
    progress.prune(app.transport, app._runtime.clock.now() + progress.KEPT_FOR + 1)
    assert result.progress is None


def test_a_report_costs_one_call_and_pruning_reads_each_report_rarely(monkeypatch):
    monkeypatch.setattr(progress, "random_bits", lambda _: 0)  # every job tries to prune
    calls = []

    class Counting(TransportWrapper):
        def documents(self, kind, names=None):
            calls.append(f"read {kind}")
            return self.inner.documents(kind, names)

        def write(self, changes):
            calls.append(f"write {changes[0].kind}")
            return self.inner.write(changes)

    clock = FakeClock()
    app = App(Config(), transport=Counting(open_transport("memory://", clock=clock)), clock=clock)
    task = app.task(report)
    first = task.submit_many([(1,)] * 20)
    with worker_for(app) as worker:
        worker.run_until_idle()
    assert (calls.count("write progress"), calls.count("read progress")) == (40, 1)
    clock.advance(progress.KEPT_FOR + 1)
    last = task.delay(2)
    with worker_for(app) as worker:
        worker.run_until_idle()
    assert first[0].progress is None
    assert last.progress.meta == {"done": 2}


def test_a_large_report_is_refused():
    app = App(Config(eager=True, max_message_bytes=500))
    result = app.task(name="big")(lambda: current_task().progress(meta="x" * 501)).delay()
    assert result.get(propagate=False).type.endswith(MessageTooLarge.__name__)


def test_the_inspect_command_shows_progress(tmp_path, capsys, monkeypatch):
    url = f"sqlite:///{tmp_path}/jobs.db"
    monkeypatch.setenv("TASKMQ_TRANSPORT", url)
    with App(Config(transport=url)) as app, worker_for(app) as worker:
        job_id = app.task(report).delay(2).id
        worker.run_until_idle()
    assert main(["inspect", job_id]) == 0
    assert 'STEP {"done":2}' in capsys.readouterr().out
    assert main(["inspect", job_id, "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["progress"]["meta"] == {"done": 2}
