"""A delay in the outbox lasts as long as its caller said, whatever the relay's clock shows."""

import pytest

from taskmq.base.clock import SystemClock, real_time

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("skew", [-300, 300])
def test_submitter_and_relay_have_different_clocks(
    monkeypatch, make_shop, connection, redis_url, skew
):
    def set_clock(ahead):
        monkeypatch.setattr(SystemClock, "now", lambda _: real_time() + ahead)

    submitter, relay = make_shop(transport=redis_url), make_shop(transport=redis_url)
    set_clock(skew)
    delayed = submitter.note.submit("later", eta=120, connection=connection)
    submitter.note.submit("in time", expires=120, connection=connection)
    connection.commit()
    set_clock(-skew)
    assert relay.drain() == ["in time"]
    assert (
        60 < relay.app.result(delayed.id).record.visible_at - relay.app._runtime.clock.now() <= 121
    )
