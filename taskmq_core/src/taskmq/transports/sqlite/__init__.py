"""Jobs in one SQLite file, for any number of processes on one machine. No server.

Read `sql/0001_initial.sql` (the tables), then `database` (connections and transactions), then the
module of each operation: `enqueue`, `reserve`, `settle`, `dependencies`, `maintenance`, `query`,
`registry`, `listener`. The user documentation is ``docs/reference/sqlite.md``.
"""

from __future__ import annotations

from .transport import SqliteTransport, from_url

__all__ = ["SqliteTransport", "from_url"]
