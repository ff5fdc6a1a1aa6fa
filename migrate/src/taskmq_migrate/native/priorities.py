"""Translate priorities, whose direction in Celery depends on the broker."""

from __future__ import annotations

import libcst as cst

from taskmq_migrate.edits.arguments import Parts, number, operand
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

__all__ = ["LIMIT", "priority_of"]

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
    sign = () if broker == "amqp" or written == 0 else ("-",)
    constant = number(file.bound_to(value)[0])
    is_in_range = written is not None or (constant is not None and constant <= LIMIT)
    if is_in_range or (not sign and file.code(value).endswith(f" or 0, {LIMIT})")):
        return (*sign, file.whole(value))
    # Celery takes None and any number; a native job would be refused.
    return (*sign, "min(", *operand(file, value), f" or 0, {LIMIT})")
