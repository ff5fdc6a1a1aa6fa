"""A revocation with a ``destination`` applies to those workers only."""

import pytest
from tests.waiting import wait_for


@pytest.mark.parametrize("lua", ["on", "off"])
def test_revoke_reaches_only_its_destination(redis_url, deploy, lua):
    site = deploy(redis_url, lua=lua)
    site.configure()
    worker = site.worker("-n", "one@host")
    control, here = site.app.control, {"destination": ["one@host"], "reply": True, "timeout": 60}
    running = site.send("block", "running")
    site.notes(1)
    kept, dropped = site.send("note", "kept"), site.send("note", "dropped")
    control.revoke([running, kept], destination=["other@host"], terminate=True)
    assert control.revoke(dropped, **here)
    site.send("note", "last")
    site.unblock()
    assert site.notes(4) == ["running", "running done", "kept", "last"]

    (site.program.folder / "go").unlink()
    running = site.send("block", "again")
    site.notes(5)
    assert control.revoke(running, terminate=True, **here)
    site.send("note", "after")
    wait_for(lambda: "after" in site.notes())
    assert "again done" not in site.notes()
    assert worker.stop() == 0
