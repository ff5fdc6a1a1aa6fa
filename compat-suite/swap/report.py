"""Format the audits of a rehearsal."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from .audit import Audit

EXAMPLES = 5


def report(audits: Mapping[str, Audit]) -> Iterator[str]:
    """A table with one row for each setup, then examples of each fault."""
    width = max(map(len, ("setup", *audits)))
    for number, (name, audit) in enumerate(audits.items()):
        row = audit.counts | {fault: len(keys) for fault, keys in audit.faults.items()}
        if number == 0:
            yield "  ".join(["setup".ljust(width), *row])
        cells = (str(count).rjust(len(heading)) for heading, count in row.items())
        yield "  ".join([name.ljust(width), *cells])
    for name, audit in audits.items():
        for fault, keys in audit.faults.items():
            if keys:
                yield f"{name}, {fault}: {', '.join(sorted(keys)[:EXAMPLES])}"
