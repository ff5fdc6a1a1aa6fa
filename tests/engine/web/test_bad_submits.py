"""Times in the wrong unit, and over-long or over-deep input, are refused with a short message."""

import tracemalloc

import pytest

from taskmq.base.durations import parse_duration
from taskmq.cli.main import main
from taskmq.codec.exact_numbers import MAX_DEPTH
from taskmq.web.submissions import COOKIE

pytestmark = pytest.mark.unit

UNIX_TIME = 1_800_000_000
LONG = "1m" * 500_000
JSON = {"content-type": "application/json"}


@pytest.fixture
def app(make_app):
    made = make_app("memory://")
    made.task(name="remind")(lambda text="": None)
    return made


@pytest.fixture
def client(app, dashboard):
    return dashboard(app, allow_submit=True)


@pytest.mark.parametrize("eta", [UNIX_TIME, UNIX_TIME + 0.5, UNIX_TIME * 1000, str(UNIX_TIME)])
def test_a_unix_time_is_not_a_delay(app, client, eta, capsys):
    job = app.call("remind").options(eta=60).submit()
    due_at = job.record.visible_at
    for response in (
        client.post("/api/jobs/submit", json={"task": "remind", "eta": eta}),
        client.post("/api/jobs/reschedule", json={"id": job.id, "eta": eta}),
        client.post("/api/matches/revoke", json={"since": str(eta)}),
    ):
        assert (response.status_code, "Unix time" in response.text) == (400, True)
    for command in (
        ["call", "remind", "--eta"],
        ["call", "remind", "--expires"],
        ["reschedule", job.id, "--eta"],
        ["schedule", "add", "once", "remind", "--at"],
    ):
        assert main([*command, str(eta), "--app", "site"], app=app) != 0
        assert "Unix time" in capsys.readouterr().err
    assert [(each.ready, each.delayed) for each in app.transport.stats()] == [(0, 1)]
    assert job.record.visible_at == due_at


def test_a_long_delay_with_a_unit_is_accepted(client):
    assert client.post("/api/jobs/submit", json={"task": "remind", "eta": "36500d"}).is_success


@pytest.mark.parametrize(
    "fields",
    [
        *({name: LONG} for name in ("task", "queue", "eta", "key", "args")),
        {"eta": LONG[:60_000]},
        {"queue": [LONG]},
        {LONG: 1},
    ],
    ids=lambda fields: next(iter(fields))[:5],
)
def test_a_long_field_costs_little_memory_and_is_not_repeated(app, client, fields, caplog):
    tracemalloc.start()
    try:
        response = client.post("/api/jobs/submit", json={"task": "remind", **fields})
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert response.status_code == 400
    assert (len(response.text) < 3000, len(caplog.text) < 30_000) == (True, True)
    assert peak < 15 * len(LONG)
    assert not app.transport.stats()


def test_a_long_duration_is_refused_without_quoting_it():
    with pytest.raises(ValueError, match="a text of 1,000,000 characters"):
        parse_duration(LONG)


@pytest.mark.parametrize("depth", [MAX_DEPTH + 1, 900, 100_000])
def test_deep_nesting_is_refused(app, client, depth, capsys):
    nested = "[" * depth + "]" * depth
    for args in (nested, f'"{nested}"'):
        body = f'{{"task": "remind", "args": {args}}}'
        response = client.post("/api/jobs/submit", content=body, headers=JSON)
        assert (response.status_code, "levels deep" in response.text) == (400, True)
    assert main(["call", "remind", "--args", nested, "--app", "site"], app=app) != 0
    assert "levels deep" in capsys.readouterr().err


def test_the_deepest_accepted_arguments_can_be_shown(client):
    nested = '[{"a":' * (MAX_DEPTH // 2) + "1.25" + "}]" * (MAX_DEPTH // 2)
    job = client.post("/api/jobs/submit", json={"task": "remind", "args": nested}).json()["job"]
    assert "1.25" in client.get(f"/jobs/{job}").text
    assert client.get("/jobs").is_success


def test_a_form_with_too_many_fields_is_refused(client):
    client.cookies.set(COOKIE, "a" * 32)
    response = client.post("/actions/jobs/submit", content=f"csrf={'a' * 32}" + "&a=" * 100_000)
    assert response.status_code == 413
