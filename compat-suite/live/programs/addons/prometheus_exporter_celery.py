"""The metrics of celery-exporter, which runs as a process of its own."""

import subprocess
import sys
from collections import Counter

import common
import monitor
import scenario
from prometheus_client.parser import text_string_to_metric_families

app = scenario.celery_app(worker_send_task_events=True, task_send_sent_event=True)
scenario.define_tasks(app)
# The wheel has no script, and its package is called `src`.
EXPORTER = [sys.executable, "-c", "from src.cli import cli; cli()"]
GAUGES = ("active_process_count", "active_worker_count", "queue_length", "worker_tasks_active")


def counters(samples):
    """Summed over hosts: on Celery too, that label depends on the order in which events arrive."""
    totals = Counter()
    for name, labels, value, *_ in samples:
        if value and name.startswith("celery_task") and name.endswith(("_total", "_count")):
            key = (labels.get(label, "-") for label in ("name", "queue_name", "exception"))
            totals[" ".join([name, *key])] += value
    return totals


def main():
    port = scenario.free_port()
    options = [f"--broker-url={common.URLS['broker']}", "--host=127.0.0.1", f"--port={port}"]
    subprocess.Popen([*EXPORTER, *options])
    worker = scenario.start_worker()

    def samples():
        reply = monitor.get(port, "metrics")
        families = text_string_to_metric_families(reply.text if reply else "")
        return [sample for family in families for sample in family.samples]

    def values():
        return {sample.name.removeprefix("celery_"): sample.value for sample in samples()}

    def gauges():
        now = values()
        ready = now["worker_tasks_active"] and now.get("active_process_count")
        return ready and {name: now[name] for name in GAUGES}

    common.until(lambda: values().get("worker_up"))
    scenario.terminate_one(app)
    seen = scenario.run(app, worker, while_busy=lambda: common.until(gauges))
    common.until(lambda: not values()["worker_up"])
    return {**seen, "counters": counters(samples())}
