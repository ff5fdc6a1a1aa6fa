"""Run the conformance suite as one assertion."""

from __future__ import annotations

from typing import TYPE_CHECKING

from taskmq.base.introspection.signatures import signature_of
from taskmq.errors import ConfigError

if TYPE_CHECKING:
    from .conformance import OpenStore, Report

__all__ = ["transport_conformance"]


def transport_conformance(target: str | OpenStore) -> Report:
    """Check a transport against every case that applies to it, and return the report.

    ``target`` is a URL, ``"module:factory"``, or ``factory(name, clock)``, which opens the store of
    that name on that clock. Raises ``AssertionError`` that lists the failed cases.

    >>> transport_conformance(lambda name, clock: MyTransport(name, clock))
    """
    from .conformance import run  # imported lazily: applications' tests do not need the suite

    if not isinstance(target, str):
        try:
            signature_of(target).bind("name", "clock")
        except TypeError:
            raise ConfigError(
                "transport_conformance needs a URL or a function (name, clock): each case opens an "
                f"empty store and controls its time. Got {target!r}"
            ) from None
    report = run(target)
    if not report.ok:
        lines = "".join(f"\n  {each.case}: {each.detail}" for each in report.failures)
        raise AssertionError(f"{len(report.failures)} conformance cases failed:{lines}")
    return report
