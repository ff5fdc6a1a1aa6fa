"""Translate priorities, whose direction in Celery depends on the broker."""

from __future__ import annotations

import libcst as cst

from taskmq_migrate.arguments import Parts, number
from taskmq_migrate.problems import Unclear
from taskmq_migrate.pythonfile import PythonFile

__all__ = ["priority_of"]

WHY_NOT = (
    "native priorities are -9 to 9 and higher runs first; Celery's order depends on the broker, "
    "which this repository does not name"
)
LIMIT = 9


def priority_of(file: PythonFile, value: cst.BaseExpression) -> Parts:
    """Translate to a native priority. Celery's 0 runs first on Redis, and last on RabbitMQ.

    An already converted priority is unchanged. Raises `Unclear`.
    """
    if isinstance(value, cst.UnaryOperation) and isinstance(value.operator, cst.Minus):
        return (file.whole(value),)
    broker, written = file.facts.broker, number(value)
    if not broker:
        raise Unclear(f"priority: {WHY_NOT}")
    if written is not None and written > LIMIT:
        raise Unclear(f"priority: {LIMIT} is the highest")
    if broker == "amqp" or written == 0:
        return (file.whole(value),)
    plain = written is not None or value.lpar or isinstance(value, cst.Name | cst.Attribute)
    return ("-", file.whole(value)) if plain else ("-(", file.whole(value), ")")
