"""The items that reach Rollbar from a ``task_failure`` receiver."""

import collector
import rollbar
import scenario

from celery.signals import task_failure

rollbar.init("token", "live", endpoint=f"{collector.URL}/api/1/")
app = scenario.celery_app()
scenario.define_tasks(app)


@task_failure.connect
def report(**arguments):
    rollbar.report_exc_info(extra_data=arguments)


def summary(item):
    trace = item["body"]["trace"]
    return {
        "exception": trace["exception"],
        "raised in": trace["frames"][-1]["method"],
        "extra": sorted(item["custom"]),
        "args": item["custom"]["args"],
    }


def main():
    seen = scenario.run(app, while_busy=lambda: collector.wait_for("/api/1/item"))
    return {**seen, "items": [summary(each["data"]) for each in collector.documents("/api/1/item")]}
