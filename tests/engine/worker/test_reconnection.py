"""A worker asks for a grace period when it starts and after an outage."""

from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config
from taskmq.errors import TransportError, TransportUnavailable
from taskmq.plugins import open_transport
from taskmq.testing import TransportWrapper


class Store(TransportWrapper):
    def __init__(self, folder):
        super().__init__(open_transport(f"sqlite:///{folder}/jobs.db"))
        self.errors, self.calls = {}, []

    def around(self, operation, call):
        if operation in self.errors:
            self.calls.append("failed")
            raise self.errors[operation]
        if operation in ("acquire", "exchange", "maintain"):
            self.calls.append(operation)
        return call()


def test_the_request_comes_before_the_first_reclaim(tmp_path, run_worker):
    store = Store(tmp_path)
    with App(Config(), transport=store) as app:
        add = app.task(name="add")(lambda a, b: a + b)
        worker = run_worker(app)
        assert add.delay(1, 2).get(PATIENCE) == 3
        assert (store.calls[0], store.calls.count("acquire")) == ("acquire", 1)
        store.errors = {"exchange": TransportUnavailable("outage")}
        job = add.delay(2, 2)
        wait_for(lambda: "failed" in store.calls)
        store.errors = {}
        assert job.get(PATIENCE) == 4
        assert store.calls[-store.calls[::-1].index("failed")] == "acquire"
        worker.end()


def test_a_refused_request_stops_no_job_and_is_not_repeated(tmp_path, run_worker):
    store = Store(tmp_path)
    store.errors = {"acquire": TransportError("not permitted")}
    with App(Config(), transport=store) as app:
        add = app.task(name="add")(lambda a, b: a + b)
        worker = run_worker(app)
        assert [add.delay(n, 1).get(PATIENCE) for n in range(3)] == [1, 2, 3]
        assert store.calls.count("failed") == 1
        worker.end()
