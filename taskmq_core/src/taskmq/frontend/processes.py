"""Parts of the processes pool. They load multiprocessing."""

from taskmq.pools.processes.child_settings import spec_of
