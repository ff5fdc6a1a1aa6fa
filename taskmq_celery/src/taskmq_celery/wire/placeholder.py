"""The entries that stand in kombu's Redis keys for the jobs of the engine's store."""

from __future__ import annotations

import base64
import json

__all__ = ["JOB_PLACEHOLDER", "PLACEHOLDER", "PLACEHOLDER_TAG"]

PLACEHOLDER_TAG = "taskmq-workflow-step"
PLACEHOLDER_TEXT = "A taskmq workflow step waits. Set TASKMQ_WIRE=celery beside Celery workers."
PLACEHOLDER = json.dumps(
    {
        "body": base64.b64encode(json.dumps({"taskmq": PLACEHOLDER_TEXT}).encode()).decode(),
        "content-type": "application/json",
        "content-encoding": "utf-8",
        "headers": {},
        "properties": {
            "body_encoding": "base64",
            "delivery_tag": PLACEHOLDER_TAG,
            "delivery_info": {"exchange": "", "routing_key": PLACEHOLDER_TAG},
        },
    }
)
"""A valid kombu message that is not a task: a Celery worker logs its text and discards it."""

JOB_PLACEHOLDER = json.dumps(
    {
        "body": base64.b64encode(json.dumps([[], {}, {"taskmq": "job"}]).encode()).decode(),
        "content-type": "application/x-taskmq-job",
        "content-encoding": "utf-8",
        "headers": {"lang": "py", "task": "?", "id": "?", "eta": None},
        "properties": {
            "body_encoding": "base64",
            "delivery_tag": PLACEHOLDER_TAG,
            "delivery_info": {"exchange": "", "routing_key": "?"},
        },
    },
    separators=(",", ":"),
).split('"?"')
"""The parts of a task message without its arguments. No worker accepts its content type, so a
Celery worker discards it and does not run the task a second time."""
