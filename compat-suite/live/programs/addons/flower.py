"""The tasks and the worker as flower's HTTP API shows them."""

import os

import common
import monitor
import scenario

app = scenario.celery_app()
scenario.define_tasks(app)
FIELDS = ("name", "state", "args", "kwargs", "result", "exception", "retries", "worker")


def main():
    port = scenario.free_port()
    os.environ["FLOWER_UNAUTHENTICATED_API"] = "true"
    common.start("flower", "--address=127.0.0.1", f"--port={port}")
    worker = scenario.start_worker("-E")

    def api(path):
        reply = monitor.get(port, f"api/{path}")
        return reply.json() if reply else {}

    def active():
        task = api("tasks").get(scenario.started("slow"), {})
        return task.get("state") == "STARTED" and [task["name"], task["args"]]

    common.until(lambda: api("workers?status=1").get("w@live"))
    scenario.terminate_one(app)
    seen = scenario.run(app, worker, while_busy=lambda: common.until(active))
    common.until(lambda: api("workers?status=1") == {"w@live": False})
    tasks = api("tasks")

    def summary(task):
        relatives = {
            "parent": tasks.get(task["parent_id"], {}).get("name"),
            "root": tasks.get(task["root_id"], {}).get("name"),
            "children": [tasks[child]["name"] for child in task["children"]],
        }
        return {**{field: task[field] for field in FIELDS}, **relatives}

    return {**seen, "tasks": scenario.in_order(map(summary, tasks.values()))}
