"""The app of these tests. It runs on the shim and on Celery; settings come from the environment."""

import json
import os
import signal
import time
from pathlib import Path

from celery import Celery, Task, chain, chord, group, signals, signature
from celery.exceptions import Reject

FOLDER = Path(os.environ["APP_FOLDER"])
SETTINGS = json.loads(os.environ["APP_SETTINGS"])

if SETTINGS.get("result_backend") == "django-db":
    import django
    from django.conf import settings

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": FOLDER / "django.db"}
    database["OPTIONS"] = {"timeout": 30, "transaction_mode": "IMMEDIATE"}
    settings.configure(INSTALLED_APPS=["django_celery_results"], DATABASES={"default": database})
    django.setup()


class RequeuedOnce(Task):
    def on_success(self, retval, task_id, *_):
        """Have a finished task delivered again, as after the death of its whole worker."""
        if task_id.startswith("crash-after-") and first_time(task_id):
            raise Reject(requeue=True)

    def on_retry(self, exc, task_id, *_):
        first_time(f"retried-{task_id}")


app = Celery("canvas_app", task_cls=RequeuedOnce)
app.conf.update(result_chord_retry_interval=0.2, **SETTINGS)


def first_time(name):
    try:
        (FOLDER / name).touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


def crash_once(name):
    if first_time(name):
        os.kill(os.getpid(), signal.SIGKILL)


@signals.before_task_publish.connect
def crash_before_publishing(headers, **_):
    if str(headers.get("id")).startswith("crash-before-"):
        crash_once(headers["id"])


@app.task
def add(x, y):
    return x + y


@app.task
def echo(value):
    return value


@app.task
def total(values):
    return sum(values)


@app.task
def fail(*_):
    raise ValueError("no")


@app.task(bind=True)
def count(self, updates):
    for number in range(updates):
        self.update_state(state="PROGRESS", meta=number)
    return "done"


@app.task(bind=True)
def retried(self, value):
    if not self.request.retries:
        raise self.retry(countdown=0)
    # Celery stores RETRY after it has published, which can overwrite another worker's SUCCESS.
    while not (FOLDER / f"retried-{self.request.id}").exists():
        time.sleep(0.01)
    return value


@app.task(bind=True)
def become(self, canvas):
    return self.replace(signature(canvas))


@app.task(bind=True)
def grow(self, value):
    self.add_to_chord(echo.s(value * 10))
    return value


@app.task(bind=True)
def stamp_of(self, _):
    return self.request.stamps["mark"]


@app.task(bind=True)
def progress(self):
    self.update_state(state="PROGRESS", meta={"done": 1})
    return 2


@app.task
def revoke(task_id):
    app.control.revoke(task_id, reply=True, limit=1, timeout=60)


@app.task(bind=True)
def fill_backend_until_redelivered(self):
    redelivered = self.request.delivery_info["redelivered"]
    self.backend.client.config_set("maxmemory", 0 if redelivered else 1)
    return redelivered


@app.task(time_limit=0.2)
def hang():
    while True:  # any handled signal ends a pause
        signal.pause()


@app.task(acks_late=False)
def die():
    os.kill(os.getpid(), signal.SIGKILL)


def pair():
    return group(add.s(1), add.s(2))


def stamped(canvas):
    canvas.stamp(mark="x")
    return canvas


WITHOUT_CHORDS = {
    "chain": (lambda: add.s(1, 1) | add.s(2) | retried.s() | add.s(3), 7),
    "group": (lambda: group(echo.s(i) for i in range(3)), [0, 1, 2]),
    "group of chains": (lambda: group(echo.s(i) | add.s(1) for i in range(2)), [1, 2]),
    "fan-out": (lambda: echo.s(1) | pair(), [2, 3]),
    "failed chain": (lambda: echo.s(1) | fail.s() | echo.s(), "ValueError"),
    "replaced step": (lambda: become.s(echo.s(1) | add.s(1)) | add.s(5), 7),
    "stamps": (lambda: stamped(echo.s(1) | stamp_of.s()), "x"),
}
WITH_CHORDS = {
    "chord": (lambda: chord([echo.s(1), retried.s(2), echo.s(3)], echo.s()), [1, 2, 3]),
    "empty header": (lambda: chord([], echo.s()), []),
    "two chords": (lambda: chain(echo.s(1), pair(), total.s(), pair(), total.s(), add.s(1)), 14),
    "chains in header": (lambda: chord((echo.s(i) | add.s(1) for i in range(2)), echo.s()), [1, 2]),
    "nested": (lambda: chord([echo.s(1) | pair() | total.s(), echo.s(0)], echo.s()), [5, 0]),
    "group as body": (
        lambda: group(echo.s(1), echo.s(2)) | group(total.s(), echo.s()),
        [3, [1, 2]],
    ),
    "chord as body": (
        lambda: chord([echo.s(1), echo.s(2)], chord([total.s(), total.s()], total.s())) | add.s(1),
        7,
    ),
    "replaced part": (
        lambda: chord([become.s(group(echo.s(1), echo.s(2))), echo.s(3)], echo.s()),
        [[1, 2], 3],
    ),
    "failed part": (lambda: chord([fail.s() | echo.s(), echo.s(1)], echo.s()), "ChordError"),
}


def outcome(result):
    value = result.get(timeout=60, propagate=False)
    return type(value).__name__ if isinstance(value, Exception) else value


def compare(cases):
    """Run the canvases together. Returns the actual and the expected outcomes."""
    started = {name: make().delay() for name, (make, _) in cases.items()}
    actual = {name: outcome(result) for name, result in started.items()}
    return actual, {name: expected for name, (_, expected) in cases.items()}
