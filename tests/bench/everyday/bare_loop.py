"""The least that a Python worker must do for a Celery message on Redis: the limit of any speed-up.

Each of two processes moves messages to a list of its own, decodes them, logs two lines, calls the
function, and stores and publishes the result. There are no signals, limits, leases or requests.
"""

import base64
import datetime
import json
import logging
import multiprocessing
import os
import signal

import redis

from .program import app

QUEUE, BATCH, RESULT_TTL = "celery", 32, 86_400
NEXT_BATCH = """
redis.call('DEL', KEYS[2])
local messages = redis.call('RPOP', KEYS[1], ARGV[1])
if messages then redis.call('LPUSH', KEYS[2], unpack(messages)) end
return messages
"""

logger = logging.getLogger(__name__)


def run(message, functions, replies):
    name, task_id = message["headers"]["task"], message["headers"]["id"]
    logger.info("Task %s[%s] received", name, task_id)
    args, kwargs, _ = json.loads(base64.b64decode(message["body"]))
    value = functions[name](*args, **kwargs)
    logger.info("Task %s[%s] succeeded: %r", name, task_id, value)
    record = {
        "status": "SUCCESS",
        "result": value,
        "traceback": None,
        "children": [],
        "date_done": datetime.datetime.now(datetime.timezone.utc).isoformat(),
        "task_id": task_id,
    }
    key, text = f"celery-task-meta-{task_id}", json.dumps(record)
    replies.set(key, text, ex=RESULT_TTL)
    replies.publish(key, text)


def consume():
    functions = {name: task.run for name, task in app.tasks.items()}
    client, held = redis.Redis.from_url(os.environ["BENCH_BROKER"]), f"held:{os.getpid()}"
    messages = None
    while True:
        replies = client.pipeline(transaction=False)
        for message in messages or [client.blmove(QUEUE, held, 0, "RIGHT", "LEFT")]:
            run(json.loads(message), functions, replies)
        replies.eval(NEXT_BATCH, 2, QUEUE, held, BATCH)
        messages = replies.execute()[-1]


def main():
    line = "[%(asctime)s: %(levelname)s/%(processName)s] %(message)s"
    logging.basicConfig(filename="worker.log", level=logging.INFO, format=line)
    multiprocessing.get_context("fork").Process(target=consume, daemon=True).start()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # a normal exit ends the child
    consume()


if __name__ == "__main__":
    main()
