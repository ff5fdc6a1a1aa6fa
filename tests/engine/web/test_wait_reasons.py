"""With a live worker, the pages, the commands and a wait's timeout give the same reason."""

import json
import threading

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import QueueConfig, ResultTimeout, batch
from taskmq.cli.main import main
from taskmq.worker import Worker

pytestmark = pytest.mark.rotate("url")


class Site:
    def __init__(self, app, client, capsys):
        self.app, self.client, self._capsys = app, client, capsys
        self.finish = threading.Event()
        self.block = app.task(name="block")(lambda: self.finish.wait(PATIENCE))

    def start(self, stack):
        self.worker = Worker(self.app, name="w")
        thread = threading.Thread(target=self.worker.run)
        thread.start()
        stack.callback(thread.join)
        stack.callback(self.worker.stop)
        stack.callback(self.finish.set)

    def command(self, *arguments):
        self._capsys.readouterr()
        assert main(["--transport", self.app.config.transport, *arguments]) == 0
        return self._capsys.readouterr().out

    def queue(self, **expected):
        """Waits until the page's row has these values, and checks the command's."""

        def matches():
            self.client.app.state.sampler.sample()
            (row,) = self.client.get("/api/queues").json()["queues"]
            return expected.items() <= row.items()

        wait_for(matches, f"a queue with {expected}")
        (row,) = json.loads(self.command("status", "--json"))["queues"]
        assert expected.items() <= row.items()

    def assert_reason(self, result, text):
        with pytest.raises(ResultTimeout) as timeout:
            result.get(timeout=0.1)
        page = self.client.get(f"/jobs/{result.id}").text
        for told in (page, self.command("inspect", result.id), str(timeout.value)):
            assert text in told
            assert "next free slot" not in told


@pytest.fixture
def make_site(url, make_app, dashboard, capsys):
    def made(**settings):
        app = make_app(url, concurrency=3, **settings)
        return Site(app, dashboard(app), capsys)

    return made


def test_jobs_behind_a_workers_rate_limit(make_site, stack):
    site = make_site()
    slow = site.app.task(name="slow", rate_limit="1/h", rate_scope="worker")(lambda: None)
    jobs = [slow.delay() for _ in range(3)]
    site.start(stack)
    site.queue(state="limited", running=0)
    site.assert_reason(jobs[-1], "the rate limit of task slow is 1/h per worker")

    def delayed_rows():
        rows = site.client.get("/api/jobs").json()["jobs"]
        rows += json.loads(site.command("jobs", "--json"))
        delayed = [each for each in rows if each["status"] == "delayed"]
        return len(delayed) == 4 and delayed

    assert [each["due_at"] for each in wait_for(delayed_rows)] == [None] * 4


def test_jobs_behind_max_running(make_site, stack):
    site = make_site(queues={"default": QueueConfig(max_running=1)})
    jobs = [site.block.delay() for _ in range(2)]
    site.start(stack)
    wait_for(lambda: [each for each in site.app.workers() if each.running])
    site.queue(state="limited", running=1, ready=1)
    site.assert_reason(jobs[-1], "has reached its max_running of 1")
    assert "default: its workers are at their max_running of 1" in site.command("status")


def test_jobs_that_a_worker_only_holds_are_not_running(make_site, stack):
    site = make_site()

    @site.app.task(name="collect")
    @batch(100, wait=3600)
    def collect(numbers: list[int]) -> None:
        pass

    site.block.delay()
    jobs = [collect.delay(number) for number in range(6)]
    site.start(stack)
    site.queue(running=1, reserved=6, ready=6)
    assert site.client.get("/api/overview").json()["totals"]["running"] == 1
    site.assert_reason(jobs[-1], "w has reserved it, and has not started it yet")
    rows = site.client.get("/api/jobs?state=running").json()["jobs"]
    assert [each["status"] for each in rows] == ["reserved"] * 6 + [None]
    assert site.command("jobs").count("RUNNING, reserved") == 6


def test_a_job_whose_only_worker_is_stopping(make_site, stack):
    site = make_site()
    first = site.block.delay()
    site.start(stack)
    wait_for(lambda: site.worker.running())
    site.worker.stop()
    site.queue(state="stopping", running=1)
    site.assert_reason(site.block.delay(), "w is stopping, and takes no more jobs")
    site.assert_reason(first, "w is stopping")
    assert "Stopping" in site.client.get("/workers").text
    assert "0 live, 1 stopping" in site.command("status")


@pytest.mark.parametrize("url", ["sqlite", "redis", "postgres"], indirect=True)
@pytest.mark.parametrize("has_worker", [True, False])
def test_a_job_behind_a_blocked_key(make_site, stack, has_worker):
    site = make_site()
    options = {"concurrency_key": "k", "ordered": True, "hold_on_dead_letter": True}
    post = site.app.task(name="post", **options)(lambda: 1 / 0)
    dead = post.delay()
    Worker(site.app).run_until_idle()
    blocked = post.delay()
    if has_worker:
        site.start(stack)
    site.queue(state="held" if has_worker else "no_worker", running=0, held=1)
    site.assert_reason(blocked, f"it waits for job {dead.id}")
    assert f"job {dead.id} is a dead letter" in site.command("inspect", blocked.id)
