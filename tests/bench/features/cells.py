"""The cells of the benchmark. Stdlib only, because real Celery's process imports it."""

from __future__ import annotations

import random
from dataclasses import dataclass

STORES = ("sqlite", "redis", "postgres", "rabbitmq")
APIS = ("sync", "async", "cli", "django", "celery")
DJANGO_FEATURES = ("single", "single-async", "single-atomic", "single-get-result")
"""Listed here, because importing their module configures Django."""


@dataclass(frozen=True)
class Cell:
    store: str
    api: str
    feature: str

    @property
    def program(self) -> str:
        modules = {"celery": "celery_programs", "django": "django_tasks"}
        return f"{__package__}.{modules.get(self.api, 'native')}"


def orders(count: int, text_bytes: int = 200) -> list[dict]:
    """Arguments with distinct ids and text, where a few tenants have most of the jobs."""
    draw = random.Random(count)
    return [
        {
            "id": number,
            "tenant": f"t{int(count ** draw.random()) // 10}",
            "text": draw.randbytes(draw.randint(text_bytes // 4, text_bytes * 3 // 4)).hex(),
        }
        for number in range(count)
    ]
