"""The in-memory transport: the reference implementation, using dicts and heaps under one lock.

Read `job` (the columns), `store` (the tables), then the module of each operation: `enqueue`,
`reserve`, `settle`, `terminal_states`, `dependencies`, `maintenance`. A job's state changes only in
`Store.move`, by the table in `taskmq.states`.

Nothing outlives the process, and every `from_url` opens a separate store.
"""

from __future__ import annotations

from .transport import MemoryTransport, from_url

__all__ = ["MemoryTransport", "from_url"]
