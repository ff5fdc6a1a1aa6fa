"""promtool evaluates the fleet guide's alert rules on what real workers export."""

import subprocess

import pytest
import yaml
from prometheus_client import CollectorRegistry, generate_latest
from tests.docs.pages import DOCS, code_of
from tests.services import find_program
from tests.waiting import PATIENCE

from taskmq import App, Config
from taskmq.observability.prometheus import StoreCollector, WorkerMetrics
from taskmq.worker import Worker

FAILED, DEAD, PARKED = "TaskmqJobFailed", "TaskmqDeadLetters", "TaskmqJobsParked"


@pytest.fixture
def start_worker(tmp_path):
    """Starts a worker anew. It runs the named tasks, and returns a scrape of its metrics."""
    apps = []

    def start():
        apps.append(app := App(Config(transport=f"sqlite:///{tmp_path}/jobs.db", pool="solo")))
        app.task(name="nightly")(lambda divisor: 1 / divisor)
        app.add_hook(metrics := WorkerMetrics())
        registry = CollectorRegistry()
        registry.register(metrics)
        registry.register(StoreCollector(app))

        def run(task=None, *args, queue=None):
            if task is not None:
                app.call(task, *args).options(queue=queue).submit()
            Worker(app, queues=[queue or "default"]).run_until_idle(PATIENCE)
            lines = generate_latest(registry).decode().splitlines()
            return dict(line.rsplit(" ", 1) for line in lines if not line.startswith("#"))

        return run

    yield start
    for app in apps:
        app.close()


@pytest.fixture
def assert_firing(tmp_path, require_server):
    """Each period is a scrape and its minutes. ``alerts`` are those that fire at the end."""
    require_server("promtool")
    (rules,) = (each for each in code_of(DOCS / "howto/fleet.md", "yaml") if "alert:" in each)
    (tmp_path / "rules.yaml").write_text(rules)

    def check(periods, alerts):
        scrapes = [scrape for scrape, minutes in periods for _ in range(minutes)]
        series = [
            {"series": name, "values": " ".join(each.get(name, "stale") for each in scrapes)}
            for name in sorted({name for scrape, _ in periods for name in scrape})
        ]
        query = {
            "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": f"{len(scrapes) - 1}m",
            "exp_samples": [{"labels": f'{{alertname="{each}"}}', "value": 1} for each in alerts],
        }
        case = {"interval": "1m", "input_series": series, "promql_expr_test": [query]}
        test = {"rule_files": ["rules.yaml"], "tests": [case]}
        (tmp_path / "test.yaml").write_text(yaml.safe_dump(test))
        command = [find_program("promtool"), "test", "rules", "test.yaml"]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr

    return check


def test_a_healthy_worker_raises_no_alert(start_worker, assert_firing):
    run = start_worker()
    assert_firing([(run(), 70), (run("nightly", 1), 10), (start_worker()(), 10)], [])


def test_a_failure_alerts_when_its_counter_first_appears(start_worker, assert_firing):
    run = start_worker()
    idle, failed = run(), run("nightly", 0, queue="unexpected")
    assert_firing([(idle, 70), (failed, 1)], [FAILED, DEAD])
    assert_firing([(idle, 70), (failed, 70)], [DEAD])


def test_a_failure_alerts_after_a_night_without_one(start_worker, assert_firing):
    run = start_worker()
    assert_firing([(run("nightly", 1), 70), (run("nightly", 0), 1)], [FAILED, DEAD])


def test_a_second_failure_alerts_after_a_restart(start_worker, assert_firing):
    failed, run = start_worker()("nightly", 0), start_worker()
    assert_firing([(failed, 70), (run(), 5), (run("nightly", 0), 1)], [FAILED, DEAD])


def test_a_failure_alerts_when_a_restart_loses_its_count(start_worker, assert_firing):
    run = start_worker()
    idle = run()
    run("nightly", 0)  # and the worker exits before the next scrape
    assert_firing([(idle, 70), ({}, 1), (start_worker()(), 1)], [DEAD])


def test_parked_jobs_alert_although_they_are_offered_again(start_worker, assert_firing):
    run = start_worker()
    idle, parked = run(), run("renamed")
    assert_firing([(idle, 10), *[(parked, 1), (idle, 1)] * 4], [PARKED])
    assert_firing([(idle, 10), (parked, 2), (idle, 4)], [])  # as during a deploy
