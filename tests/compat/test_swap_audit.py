"""The rehearsal's audit reports each kind of fault."""

import pytest
from swap.audit import audit
from swap.ledger import Event, Ledger
from swap.report import report

QUEUES = {"mailer": ("mail",), "reporter": ("reports",)}
SENT = Event("sent", "a/1", queue="mail", value=2, due_at=100)


def finished(key="a/1", **changes):
    return Event("finished", key, **{"host": "mailer", "value": 2, "at": 100, **changes})


@pytest.mark.parametrize(
    ("events", "fault", "key"),
    [
        ([], "lost", "a/1"),
        ([Event("held", "a/1", host="mailer")], "lost", "a/1"),
        ([Event("queued", "a/1")], "stuck", "a/1"),
        ([Event("retried", "a/1", host="mailer")], "stuck", "a/1"),
        ([finished(), Event("sent", "a/2")], "stuck", "a/2"),
        ([finished(host="reporter")], "misrouted", "a/1"),
        ([Event("retried", "a/1", host="reporter"), finished()], "misrouted", "a/1"),
        ([finished(), Event("foreign", "theirs"), finished("theirs")], "misrouted", "theirs"),
        ([finished(at=99)], "early", "a/1"),
        ([finished(value=3)], "bad result", "a/1"),
        ([finished(), Event("result", "a/1", value="TimeoutError()")], "bad result", "a/1"),
    ],
)
def test_a_fault_fails_the_audit_and_is_named(events, fault, key):
    result = audit([SENT, *events], QUEUES)
    assert {name: keys for name, keys in result.faults.items() if keys} == {fault: {key}}
    assert not result.passed
    assert f"sqs, {fault}: {key}" in report({"sqs": result})


def test_duplicates_are_counted_and_pass():
    result = audit([SENT, finished(), finished(implementation="shim")], QUEUES)
    assert result.counts == {"tasks": 1, "on shim": 1, "killed": 0, "duplicates": 1}
    assert result.passed


def test_a_run_without_tasks_fails():
    assert not audit([], QUEUES).passed


def test_a_half_written_line_is_read_when_it_is_complete(tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    ledger.path.write_text('{"kind": "sent", ')
    assert ledger.read() == []
    ledger.path.write_text('{"kind": "sent", "key": "a/1"}\n')
    assert ledger.read() == [Event("sent", "a/1")]
