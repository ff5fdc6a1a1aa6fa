"""The count of unfinished tasks by which the rehearsal's producers pause."""

import pytest
from swap.project.shop.backlog import Backlog
from swap.project.shop.events import record

pytestmark = pytest.mark.unit


def test_the_backlog_follows_the_ledger(tmp_path, monkeypatch):
    ledger, backlog = tmp_path / "ledger", Backlog()
    monkeypatch.setenv("SHOP_LEDGER", str(ledger))
    monkeypatch.setenv("SHOP_HOST", "producer-1")
    for kind, key in (("sent", "a"), ("sent", "b"), ("finished", "a"), ("finished", "a")):
        record(kind, key)
    with ledger.open("ab", buffering=0) as file:
        file.write(b'{"kind": "finished", ')
        assert backlog.size() == 1
        file.write(b'"key": "b"}\n')
    assert backlog.size() == 0
