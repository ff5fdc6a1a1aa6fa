"""Durations take units, and are read back as seconds. See ``api.py`` for the notation."""

import datetime

from typing_extensions import assert_type

from taskmq import App, Config, QueueConfig, Rate, Retry, Task, TaskHandle, current_task
from taskmq.schedule import Every, Schedule, every
from taskmq.worker import Worker

app = App()


@app.task(timeout="30s")
def add(x: int) -> int:
    return x


minute = datetime.timedelta(minutes=1)
with_units = Config(lease="2m", task_timeout=minute, result_ttl=None, max_message_bytes="1M")
assert_type(with_units.lease, float)
assert_type(with_units.task_timeout, float | None)
assert_type(with_units.result_ttl, float)
assert_type(with_units.max_message_bytes, int)
assert_type(QueueConfig(block_timeout="5s").block_timeout, float)
assert_type(Retry(base="500ms", max_delay=minute).base, float)
assert_type(Rate(5, per="10s").per, float)
Config(lease=[60])  # E: arg-type | reportArgumentType
handle: TaskHandle[int] = add.submit(1, eta="5m", expires=minute, timeout="30s")
assert_type(handle.get("10s"), int)
handle.wait(minute, poll="1s")
current_task().retry(delay="5m")
every("clean", seconds="5m")
Schedule(name="clean", task="clean", rule=Every("5m"), jitter="10s", grace=minute)
Worker(app).run_until_idle("1m")


class Slow(Task[[], None]):
    timeout = "30s"
    expires = minute
    retry = "network"
