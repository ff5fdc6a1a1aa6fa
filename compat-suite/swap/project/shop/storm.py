"""Fill a worker with tasks that retry until a task that is queued behind them has run.

python -m shop.storm NAME
"""

import sys

import django

from .events import record
from .tasks import await_stock, restock

SIZE = 30
QUEUE = "mail"

if __name__ == "__main__":
    django.setup()
    storm = sys.argv[1]
    for number, task in enumerate([await_stock] * SIZE + [restock]):
        key = f"{storm}-{number}/1"
        record("sent", key, queue=QUEUE, value=0)
        task.apply_async((storm,), {"key": key}, queue=QUEUE)
