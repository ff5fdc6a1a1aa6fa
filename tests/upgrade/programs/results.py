"""``write`` stores results of each kind; ``read`` prints what it finds of them."""

import json
import os
import sys

from celery import Celery
from celery.app.task import Context

app = Celery("shop", broker="memory://")
app.conf.update(json.loads(os.environ["SETTINGS"]), result_extended=True)
app.conf.update(accept_content=["json", "pickle"], timezone="Asia/Tokyo", result_expires=3600)


def write():
    request = Context(task="add", args=[1, 2], kwargs={})
    request.children.append(app.AsyncResult("failed"))
    app.backend.mark_as_done("done", {"total": 3}, request)
    app.backend.mark_as_done("empty", None)
    app.backend.mark_as_failure("failed", KeyError("missing"))
    app.GroupResult("group", [app.AsyncResult("done"), app.AsyncResult("empty")]).save()


def read():
    app.backend.cleanup()
    done = app.AsyncResult("done")
    seen = {
        "group": app.GroupResult.restore("group").get(timeout=10),
        "value": done.get(timeout=10),
        "call": [done.name, done.args],
        "children": [each.id for each in done.children],
        "error": repr(app.AsyncResult("failed").get(timeout=10, propagate=False)),
    }
    app.AsyncResult("failed").forget()
    print(json.dumps({**seen, "forgotten": app.AsyncResult("failed").state}))


if __name__ == "__main__":
    {"write": write, "read": read}[sys.argv[1]]()
