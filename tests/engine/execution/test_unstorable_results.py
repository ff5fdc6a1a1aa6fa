"""A job succeeds whatever it returns or emits. Readers get the value, or an error."""

import asyncio
import datetime as dt
from dataclasses import dataclass
from http import HTTPStatus
from zoneinfo import ZoneInfo

import pytest
from tests.waiting import PATIENCE

from taskmq import App, Config, Retry, batch, current_task
from taskmq.cli.main import main
from taskmq.errors import JobSkipped, RemoteError, UnstorableResult
from taskmq.worker import Worker
from taskmq.workflow import Workflow, chain, chord, group

pytestmark = pytest.mark.unit

CYCLE = []
CYCLE.append(CYCLE)
MORNING = dt.datetime(2031, 3, 26, 9, tzinfo=ZoneInfo("Europe/Berlin"))


@dataclass
class Line:
    number: int


@pytest.fixture
def app():
    limits = {"max_result_bytes": 2000, "max_message_bytes": 2000}
    with App(Config(transport="memory://", pool="solo", **limits)) as made:
        yield made


@pytest.fixture
def opaque(app):
    return app.task(name="opaque")(lambda *_: object())


@pytest.fixture
def echo(app):
    return app.task(name="echo")(lambda value: value)


def work(app):
    Worker(app).run_until_idle(PATIENCE)


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        pytest.param(object(), "cannot encode a builtins.object", id="object"),
        pytest.param(CYCLE, "recursion", id="cycle"),
        pytest.param("\udc80", "surrogates", id="surrogate"),
        pytest.param("x" * 2000, "2,002 bytes, over the limit", id="large"),
    ],
)
def test_the_job_succeeds_and_its_readers_get_the_error(app, caplog, value, reason):
    give = app.task(name="give", retry=Retry())(lambda: value)
    jobs = group([give.call(), give.call()]).submit()
    work(app)
    assert jobs.successful()
    assert list(app.dead_letters.list()) == []
    for read in (jobs[0].get, jobs.get, jobs.run.get, lambda: asyncio.run(jobs[0].aget())):
        with pytest.raises(UnstorableResult, match=f"result of give was not stored: .*{reason}"):
            read()
    assert isinstance(jobs[0].get(propagate=False), UnstorableResult)
    assert caplog.text.count("succeeded, but the result of give was not stored") == 1


def test_the_reason_does_not_repeat_a_secret(app):
    class Token:
        pass

    app.register_codec(Token, encode=lambda token: int(token.text), decode=str)

    @app.task
    def log_in(password):
        token = Token()
        token.text = password
        return token

    job = log_in.delay("plum-7731")
    work(app)
    with pytest.raises(UnstorableResult, match=r"invalid literal.*'\*\*\*'"):
        job.get(0)


@pytest.mark.parametrize("option", ["--local", "--wait"])
def test_the_command_call_fails_with_the_reason(tmp_path, monkeypatch, capsys, option):
    name = f"opaque_{option.strip('-')}"
    (tmp_path / f"{name}.py").write_text(
        "from taskmq import App, Config\n"
        "app = App(Config(eager=True))\n"
        "app.task(name='give')(lambda: object())\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    assert main(["call", "--app", f"{name}:app", "give", option]) == 1
    printed = capsys.readouterr()
    assert (printed.out, "the result of give was not stored" in printed.err) == ("", True)


def test_a_batch_and_eager_mode_succeed_too():
    with App(Config(eager=True)) as app:
        each = app.task(name="each")(batch(2, wait=0)(lambda items: [object() for _ in items]))
        job = each.delay(1)
        with pytest.raises(UnstorableResult):
            job.get(PATIENCE)
        assert job.successful()


def test_a_job_that_needs_the_result_fails_at_once_and_others_run(app, opaque, echo):
    flow = Workflow("after")
    source = flow.add(opaque)
    flow.add(echo, flow.add(echo, source, name="reader"), name="next")
    flow.add(echo, 1, after=[source], name="follower")
    flow.add(app.task(name="why")(lambda lost: lost.reason), source, run_if="finished")
    run = flow.submit()
    work(app)
    jobs = {node.name: app.result(node.id) for node in run.plan.nodes}
    assert jobs["follower"].get(0) == 1
    assert jobs["why"].get(0) == "unstorable_input"
    with pytest.raises(RemoteError, match="the result of opaque was not stored") as raised:
        jobs["reader"].get(0)
    assert raised.value.reason == "unstorable_input"
    with pytest.raises(JobSkipped, match="the result of opaque was not stored"):
        jobs["next"].get(0)


def test_a_map_succeeds_without_its_results(app, opaque, echo):
    flow = Workflow("map")
    flow.map(opaque, flow.add(echo, [1, 2]))
    run = flow.submit()
    work(app)
    assert (run.result.state, list(app.dead_letters.list())) == ("SUCCEEDED", [])
    with pytest.raises(UnstorableResult, match="the result of opaque"):
        run.get(0)


def test_a_parent_gets_the_error_from_run(app, opaque):
    job = app.task(name="parent")(lambda: current_task().run("child", opaque.call())).delay()
    work(app)
    with pytest.raises(RemoteError, match="UnstorableResult: the result of opaque"):
        job.get(0)


@pytest.mark.parametrize("value", [object(), "x" * 2000], ids=["object", "large"])
def test_a_reader_of_output_gets_the_error_and_can_read_on(app, value):
    @app.task
    def answer():
        for each in (HTTPStatus.OK, value, "end"):
            current_task().emit(each)

    job = answer.delay()
    work(app)
    chunks = job.output()
    assert next(chunks).value == 200
    with pytest.raises(UnstorableResult, match=r"a chunk of \S*answer was not stored") as raised:
        next(chunks)
    assert [each.value for each in job.output(after=raised.value.cursor)] == ["end"]


@pytest.mark.parametrize("way", ["result", "step", "chunk"])
def test_handles_arrive_as_handles(app, echo, way):
    def submit():
        flow = Workflow("flow")
        flow.add(echo, 5)
        return {
            "job": echo.delay(1),
            "more": [
                chain(echo.call(2), echo.partial()).submit(),
                chord([echo.call(3)], echo.partial()).submit(),
                group([echo.call(4)]).submit(),
                group([]).submit(app),
                flow.submit(),
            ],
        }

    @app.task
    def start():
        ctx = current_task()
        if way == "chunk":
            return ctx.emit(submit())
        return ctx.step("submit", submit) if way == "step" else submit()

    job = start.delay()
    work(app)
    handles = next(job.output()).value if way == "chunk" else job.get(0)
    assert handles["job"].get(0) == 1
    assert [asyncio.run(each.aget(0)) for each in handles["more"]] == [2, [3], [4], [], 5]


@pytest.mark.parametrize("on_failure", ["finish", "continue"])
def test_a_map_and_several_final_nodes_keep_the_types_of_their_results(app, echo, on_failure):
    @app.task
    def line(number: int) -> Line:
        return Line(number)

    mapped, both = Workflow("mapped"), Workflow("both", on_failure=on_failure)
    mapped.map(line, mapped.add(echo, [1, 2]), name="lines")
    both.map(line, [3])
    both.map(line, both.add(echo, [4]))
    runs = [mapped.submit(), both.submit()]
    work(app)
    assert [run.get(0) for run in runs] == [[Line(1), Line(2)], [Line(3), [Line(4)]]]


def test_a_failed_node_does_not_become_a_value_of_its_tasks_type(app):
    @dataclass
    class Report:
        reason: str = ""

    @app.task
    def report(number: int) -> Report:
        return Report(str(1 / number))

    flow = Workflow("reports", on_failure="continue")
    flow.map(report, [1, 0])
    run = flow.submit()
    work(app)
    done, lost = run.get(0)
    assert (done, lost["state"]) == (Report("1.0"), "FAILED")


def test_steps_cursors_and_states_keep_zones_and_plain_values_across_runs(app):
    def start() -> dt.datetime:
        return MORNING

    def days_after(last):
        cursors.append(last)
        return [MORNING + dt.timedelta(days) for days in (0, 7)][last is not None :]

    @app.task(retry=Retry(base=0))
    def visit():
        ctx, state = current_task(), {}
        first = ctx.step("start", start)
        for day in ctx.iterate("days", days_after, cursor=lambda day: day, state=state):
            if day != first and ctx.attempt == 1:
                raise ConnectionError
            state.setdefault(HTTPStatus.OK, (day, HTTPStatus.GONE))
        return repr([first, state])

    cursors = []
    job = visit.delay()
    work(app)
    assert job.get(0) == repr([MORNING, {200: (MORNING, 410)}])
    assert repr(cursors) == repr([None, MORNING])
