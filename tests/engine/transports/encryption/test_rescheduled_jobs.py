"""A store moves an encrypted job without its key, so decryption has to apply the move."""

from tests.engine.transports.encryption.keys import NEW, every_store

from taskmq.client.buffered_calls import enqueue_late
from taskmq.jobs.envelope import load


@every_store
def test_a_repeated_relay_does_not_revive_a_moved_and_revoked_job(app_with):
    app = app_with(NEW)
    sealed = [app._runtime.seal(app.call("echo", 1), app._runtime.clock.now())]
    job = app.result(enqueue_late(app.transport, sealed)[0].job_id)
    assert job.reschedule("1h")
    assert load(job.record.envelope).eta == job.record.visible_at
    assert job.revoke()
    enqueue_late(app.transport, sealed)
    assert job.state == "REVOKED"
