"""What each rule masks, what it leaves visible, and that a mask is never stored."""

import functools
import json
import uuid
from datetime import datetime, timezone
from decimal import Decimal

import pytest
from kombu.utils.json import dumps
from tests.engine.admin.crawl import dashboard
from tests.waiting import PATIENCE

from celery import Celery
from celery.utils.saferepr import saferepr
from taskmq import App, Config, current_task
from taskmq.admin.job_rows import MAX_ARGUMENTS, JobRows
from taskmq.admin.masking.by_name import NameMasking
from taskmq.admin.masking.names import SecretNames
from taskmq.admin.masking.parameters import Parameters
from taskmq.admin.masking.reprs import hides_values, mask_omitted
from taskmq.cli.main import main
from taskmq.records import Failure
from taskmq.transport import DeadLetter, Reservation
from taskmq.worker import Worker
from taskmq.workflow import Workflow

SECRET = "plum-7731"  # noqa: S105


@pytest.mark.parametrize(
    "name",
    ["password", "new_password2", "DB_PASSWORD", "accessToken", "X-Api-Key", "apikey", "iban"],
)
def test_a_secret_name_matches_in_any_spelling(name):
    assert name in SecretNames(["IBAN"])


@pytest.mark.parametrize(
    "name", ["max_tokens", "token_count", "key", "cache_key", "secretary", "taliban", "", 7]
)
def test_an_ordinary_name_does_not_match(name):
    assert name not in SecretNames(["iban", ""])


def test_a_pair_is_masked_like_a_dict_entry():
    masking = NameMasking(lambda task: Parameters(), SecretNames([]))
    headers = [["Authorization", SECRET], ["Accept", "text/csv"]]
    assert masking.value(headers) == [["Authorization", "***"], ["Accept", "text/csv"]]


def test_the_variable_adds_names_for_every_app(monkeypatch):
    monkeypatch.setenv("TASKMQ_SECRET_NAMES", "iban, pin")
    assert "pin" in SecretNames()


@pytest.mark.parametrize(
    "value",
    [
        (1, -2.5, None, True, 'it\'s "so"\n\\ é'),
        {"a": {1: [{"deep": {"deeper": "x"}}]}, "b": ()},
        (datetime(2030, 1, 2, tzinfo=timezone.utc), uuid.UUID(int=5), Decimal("1.50"), b"ab"),
        ("x" * 5000, "after the cut"),
        {"ids": list(range(2000)), "user": "ada"},
        [{"id": n, "at": datetime(2030, 1, 2, tzinfo=timezone.utc)} for n in range(100)],
    ],
)
def test_a_plain_repr_hides_nothing_although_it_is_cut(value):
    assert not hides_values(saferepr(value, 1024), json.loads(dumps(value)))


@pytest.mark.parametrize(
    ("text", "value", "shown"),
    [
        ("(<hidden>)", ["ada", 7], ["***", "***"]),
        ("('ada', '...')", ["ada", SECRET], ["ada", "***"]),
        ("('****7731',)", [SECRET], ["***"]),
        (
            "{'user': 'admin', 'pw': '*'}",
            {"user": "admin", "pw": "admin"},
            {"user": "***", "pw": "***"},
        ),
        ("{'id': 1234, 'pin': '*'}", {"id": 1234, "pin": 23}, {"id": 1234, "pin": "***"}),
        ("{'login': {...}}", {"login": {"ada": SECRET}}, {"login": "***"}),
        (saferepr(("***", "x" * 2000), 1024), [SECRET, "x" * 2000], ["***", "***"]),
    ],
)
def test_what_a_sender_left_out_is_masked(text, value, shown):
    assert hides_values(text, value)
    assert mask_omitted(text, value, set()) == shown


@pytest.fixture
def app():
    with App(Config(transport="memory://", pool="solo")) as made:
        yield made


def row(app, result, hook=None):
    return JobRows(app._runtime, hook).row(result.record)["arguments"]


def test_a_row_has_short_masked_arguments(app):
    task = app.task(name="any")(lambda *args, **kwargs: None)
    assert row(app, task.delay(42, user="ada")) == "42, user='ada'"
    assert row(app, task.delay({"token": 1}, max_tokens=5)) == "{'token': '***'}, max_tokens=5"
    assert (
        row(app, task.delay('{"secret": "a"}', token=None)) == """'{"secret": "***"}', token=None"""
    )
    assert row(app, task.delay("x" * 999, 42)).endswith("x…, 42")
    assert len(row(app, task.delay(*range(999)))) == MAX_ARGUMENTS
    assert "\x1b" not in row(app, task.delay(**{"\x1b[2J": "\x1b[2J"}))
    assert JobRows(app._runtime, None).has_argument(task.delay(user="ada").record, "user='ada'")


def test_a_row_does_not_fetch_offloaded_arguments(tmp_path, monkeypatch):
    config = Config(transport="memory://", payload_store=f"file://{tmp_path}", offload_above=10)
    with App(config) as app:
        job = app.task(name="any")(lambda text: None).delay("x" * 100)
        monkeypatch.setattr(app._runtime, "fetch", pytest.fail)
        assert row(app, job) == "(in the payload store)"


def test_positional_arguments_are_named_by_the_signature(app):
    def logged(function):
        return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))

    bound = app.task(name="bound", bind=True)(lambda job, user, password: None)
    wrapped = app.task(name="wrapped")(logged(lambda user, password: None))
    several = app.task(name="several")(lambda user, *passwords: None)
    assert {row(app, task.delay("ada", "x")) for task in (bound, wrapped, several)} == {
        "'ada', '***'"
    }


def test_a_result_that_a_workflow_passes_in_shifts_the_names(app):
    flow = Workflow("flow")
    user = flow.add(app.task(name="user")(lambda: "ada"))
    flow.add(app.task(name="login")(lambda user, password, site: None), user, SECRET, "shop")
    flow.submit()
    with dashboard(app) as client:
        (job,) = client.get("/api/jobs", params={"task": "login"}).json()["jobs"]
    assert job["arguments"] == "'***', 'shop'"


@pytest.mark.parametrize(
    ("hook", "shown"),
    [
        (
            lambda _, field, value: {**value, "pin": "#"} if field == "kwargs" else value,
            "'ada', '#'",
        ),
        (lambda _, field, value: {} if field == "kwargs" else value, "'***', '***'"),
        (lambda _, field, value: value["missing"] if field == "kwargs" else value, "'***', '***'"),
    ],
)
def test_the_hook_covers_positional_arguments_by_name(app, hook, shown):
    job = app.task(name="verify")(lambda user, pin: None).delay("ada", "1234")
    assert row(app, job, hook).startswith(shown)


@pytest.mark.parametrize(("size", "shown"), [(1, "using ***"), (5000, "hidden")])
def test_progress_stays_masked_after_a_success(app, size, shown):
    @app.task(name="pull")
    def pull(token, text):
        current_task().progress("FETCHING", f"using {token}")

    job = pull.delay(SECRET, "x" * size)
    Worker(app).run_until_idle(PATIENCE)
    with dashboard(app) as client:
        progress = client.get(f"/api/jobs/{job.id}").json()["job"]["progress"]
    assert (progress["state"], shown in progress["meta"]["text"]) == ("FETCHING", True)


def bury(app, queue):
    (taken,) = app.transport.reserve(Reservation(queues={queue: 1}, worker="w", lease=60, limit=1))
    app.transport.settle([DeadLetter(taken, "error", Failure(type="OSError"))])


def stored(app, job_id):
    return json.loads(app.transport.get([job_id])[0].envelope)


@pytest.fixture(params=["dashboard", "command"])
def edit(request):
    def edited(app, job_id, kwargs):
        """Whether the edit was accepted."""
        if request.param == "command":
            words = ["dlq", "replay", job_id, "--kwargs", json.dumps(kwargs), "--app", "shop"]
            return main(words, app=app) == 0
        with dashboard(app) as client:
            body = {"id": job_id, "kwargs": kwargs}
            return client.post("/api/dead-letters/edit", json=body).status_code == 200

    return edited


def test_an_edit_never_stores_a_mask(app, edit):
    kwargs = {"shop": "acme", "token": SECRET, "url": f"/feed?key={SECRET}"}
    job = app.task(name="sync")(lambda **kwargs: None).delay(**kwargs)
    bury(app, "default")
    shown = {"shop": "other", "token": "***", "url": "/feed?key=***"}
    assert not edit(app, job.id, {**shown, "url": "/news?key=***"})
    assert not edit(app, job.id, {**shown, "api_key": "***"})
    assert stored(app, job.id)["kwargs"] == kwargs
    assert edit(app, job.id, shown)
    assert stored(app, job.id)["kwargs"] == {**kwargs, "shop": "other"}


@pytest.mark.parametrize(
    ("text", "shown"),
    [("{'n': 1, 'card': '*'}", "n='***', card='***'"), (None, f"n=2, card='{SECRET}'")],
)
def test_an_edit_keeps_hidden_only_what_the_sender_hid(redis_url, edit, text, shown):
    with Celery("shop", broker=redis_url, set_as_current=False) as celery:
        pay = celery.task(name="pay", shared=False)(lambda n, card: None)
        job = pay.apply_async(kwargs={"n": 1, "card": SECRET}, kwargsrepr=text)
        app = celery._taskmq_engine()
        bury(app, "celery")
        assert edit(app, job.id, {"n": 2, "card": "***" if text else SECRET})
        assert stored(app, job.id)["kwargs"] == {"n": 2, "card": SECRET}
        assert JobRows(app._runtime, None).row(app.transport.get([job.id])[0])["arguments"] == shown


def test_periodic_tasks_without_names_are_masked_and_can_still_be_run(tmp_path):
    with Celery("shop", broker=f"sqlite:///{tmp_path}/jobs.db", set_as_current=False) as celery:
        login = celery.task(name="login", shared=False)(lambda user, password: None)
        for password in ("first", "second"):
            celery.add_periodic_task(60, login.s("ada", password))
        with dashboard(celery) as client:
            names = [each["name"] for each in client.get("/api/schedules").json()["schedules"]]
            assert names == ["login('ada', '***')", "login('ada', '***') #2"]
            job_id = client.post("/api/schedules/run", json={"name": names[1]}).json()["job"]
        assert stored(celery._taskmq_engine(), job_id)["args"] == ["ada", "second"]
