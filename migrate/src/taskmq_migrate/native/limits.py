"""Translate rate and time limits. In Celery, 0 switches each of them off."""

from __future__ import annotations

import re
from fractions import Fraction

import libcst as cst

from taskmq_migrate.edits.arguments import Parts, is_literal, number, operand
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

__all__ = ["rate_of", "time_limit_of"]

RATE = re.compile(r"\s*(\d+\.?\d*|\.\d+)\s*/([smh])")
UNITS = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}


def rate_of(file: PythonFile, value: cst.BaseExpression) -> Parts | None:
    """A literal rate with a whole number of jobs; ``None`` for no limit. Raises `Unclear`."""
    written = file.bound_to(value)[0] or value
    text = literal_text(written) or str(number(written))
    found = RATE.fullmatch(text if "/" in text else f"{text}/s")
    if found is not None:
        per_second = Fraction(found[1]) / UNITS[found[2]]
        if not per_second:
            return None
        if found[1].isdigit() and "/" in (literal_text(written) or ""):
            return (file.whole(value),)
        for unit, seconds in UNITS.items():
            if (per_second * seconds).denominator == 1:
                return (f'"{per_second * seconds}/{unit}"',)
    raise Unclear('rate_limit: write a whole number per s, m or h, such as "30/m"')


def time_limit_of(file: PythonFile, value: cst.BaseExpression) -> Parts:
    """A number of seconds, or ``None`` where the value is 0."""
    if number(value) or number(file.bound_to(value)[0]) or is_literal(value, "None"):
        return (file.whole(value),)
    if number(value) == 0:
        return ("None",)
    is_computed = isinstance(value, cst.BinaryOperation) or file.code(value).endswith(" or None")
    return (file.whole(value),) if is_computed else (*operand(file, value), " or None")
