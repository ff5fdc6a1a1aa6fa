"""Every workflow, dead letter and schedule can be reached."""

import pytest
from tests.engine.web.test_actions import act

from taskmq.schedule import cron
from taskmq.scheduler import Scheduler, Schedules
from taskmq.testing import worker_for
from taskmq.web import workflow_search
from taskmq.workflow import Workflow, Workflows

pytestmark = pytest.mark.rotate("url")


@pytest.fixture
def app(url, make_app):
    made = make_app(url)
    made.task(name="invert")(lambda number: 1 / number)
    made.task(name="store.look_up")(lambda key: {}[key])
    return made


def submit(app, name, numbers, **options):
    flow = Workflow(name)
    for number in numbers:
        flow.add(app.tasks["invert"].call(number).options(**options))
    return flow.submit()


def work(app):
    with worker_for(app) as worker:
        worker.run_until_idle()


def pages(client, **filters):
    found, cursor = [], ""
    while cursor is not None:
        page = client.get("/api/workflows", params={**filters, "cursor": cursor}).json()
        found.append([row["name"] for row in page["workflows"]])
        cursor = page["cursor"]
    return found


def test_a_large_workflow_takes_one_row(app, dashboard, monkeypatch):
    submit(app, "broken", [0, 1])
    submit(app, "late", [1, 1], expires=0.001)
    submit(app, "fine", [1, 1])
    work(app)
    submit(app, "large", [1] * 1200)
    client = dashboard(app)
    assert pages(client) == [["large", "fine", "late", "broken"]]
    assert pages(client, state="FAILED") == [["broken", "late"]]
    assert pages(client, state="running") == pages(client, name="LAR") == [["large"]]
    assert client.get("/api/workflows?state=lost").status_code == 400
    assert [head.name for head, _ in Workflows(app).all(1, state="SUCCEEDED")] == ["fine"]

    monkeypatch.setattr(workflow_search, "MAX_JOBS", 200)
    names = [name for page in pages(client) for name in page]
    assert names == ["large", "fine", "late", "broken"]


def test_a_workflow_whose_dead_letter_was_deleted_is_not_called_revoked(app):
    flow = Workflow("import")
    flow.add(app.tasks["invert"], flow.add(app.tasks["invert"], 0))
    run = flow.submit()
    work(app)
    app.dead_letters.purge()
    assert [run.status().state, Workflows(app).all()[0][1]] == ["UNKNOWN", "UNKNOWN"]


def test_small_workflows_behind_a_large_one_are_paged(app, dashboard):
    names = [submit(app, f"small {number}", [1]).plan.name for number in range(120)]
    submit(app, "large", [1] * 300)
    found = pages(dashboard(app))
    assert [name for page in found for name in page] == ["large", *names[::-1]]
    assert max(map(len, found)) < 80


def test_dead_letters_are_filtered(app, dashboard):
    app.tasks["invert"].delay(0), app.tasks["invert"].delay("a")
    app.tasks["store.look_up"].delay("a")
    work(app)
    client = dashboard(app)

    def errors(**filters):
        groups = client.get("/api/dead-letters", params=filters).json()["groups"]
        return sorted(group["error"] for group in groups)

    assert errors(task="look") == ["KeyError"]
    assert errors(task="invert", error="TypeError") == ["TypeError"]
    assert errors(queue="other") == []
    assert "Delete all" in client.get("/dead-letters?task=invert").text
    assert "Delete all" not in client.get("/dead-letters?task=t").text


def test_a_schedule_that_is_not_stored_is_listed_run_and_paused(app, dashboard):
    app.schedule(cron("invert", "0 6 1 1 *", name="yearly", args=[1]))
    client = dashboard(app)

    def row():
        (only,) = client.get("/api/schedules").json()["schedules"]
        return only["state"], only["last_job"]

    assert row() == ("not stored", None)
    job = act(client, "schedules/run", name="yearly", seen="none")["job"]
    assert (row(), Schedules(app).all()) == (("not stored", job), [])
    assert act(client, "schedules/run", name="yearly", seen="none")["count"] == 0
    act(client, "schedules/pause", name="yearly")
    Scheduler(app).run_once()
    assert (row(), app.queue_length("default")) == (("paused", job), 1)
