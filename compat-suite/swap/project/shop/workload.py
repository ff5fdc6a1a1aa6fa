"""The kinds of work that producers send. Each task is entered in the ledger before it is sent."""

import random
from datetime import datetime, timedelta, timezone
from typing import Any

from celery import chain, chord

from .events import record
from .tasks import RETRIES, flaky, increment, total

QUEUES = ("celery", "mail", "reports")
LONGEST_ETA = 10


class Order:
    """One call or canvas. Each public method builds the signature of one kind."""

    def __init__(self, key: str) -> None:
        self.key = key
        self.tasks = 0
        self.result = 0

    def plain(self) -> Any:
        return self._increment(random.randrange(1000))

    def priority(self) -> Any:
        return self.plain().set(priority=random.randrange(10))

    def eta(self) -> Any:
        due_at = datetime.now(timezone.utc) + timedelta(seconds=random.uniform(1, LONGEST_ETA))
        return self._increment(0, due_at=due_at.timestamp()).set(eta=due_at)

    def retry(self) -> Any:
        return flaky.s(key=self._expect("mail", RETRIES))

    def chain(self) -> Any:
        steps = [self.plain()]
        for queue in random.sample(QUEUES, 2):
            key = self._expect(queue, self.result + 1)
            steps.append(increment.s(key=key).set(queue=queue))
        return chain(*steps)

    def chord(self) -> Any:
        numbers = random.sample(range(1000), 3)
        header = [self._increment(number) for number in numbers]
        return chord(header, total.s(key=self._expect("reports", sum(numbers) + len(numbers))))

    def _increment(self, number: int, due_at: float = 0) -> Any:
        queue = random.choice(QUEUES)
        return increment.s(number, key=self._expect(queue, number + 1, due_at)).set(queue=queue)

    def _expect(self, queue: str, value: int, due_at: float = 0) -> str:
        self.tasks += 1
        self.result = value
        key = f"{self.key}/{self.tasks}"
        record("sent", key, queue=queue, value=value, due_at=due_at)
        return key
