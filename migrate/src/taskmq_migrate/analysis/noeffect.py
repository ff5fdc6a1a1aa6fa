"""Settings that the shim accepts but ignores, and why.

A test compares them with the shim's own list.
"""

from __future__ import annotations

__all__ = ["PREFETCH", "without_effect"]

POOL = "pools work differently"
CHILD = "it applies to the prefork pool only"
AZURE = "the client library has its own retry policy"
PREFETCH = frozenset(
    {
        "worker_disable_prefetch",
        "worker_enable_prefetch_count_reduction",
        "worker_prefetch_multiplier",
    }
)
"""The prefetch settings, which have a rule of their own."""

REASONS = {
    "azureblockblob_retry_increment_base": AZURE,
    "azureblockblob_retry_initial_backoff_sec": AZURE,
    "azureblockblob_retry_max_attempts": AZURE,
    "cassandra_bundle_path": "cassandra_secure_bundle_path is the setting",
    "worker_lost_wait": POOL,
    "worker_max_memory_per_child": CHILD,
    "worker_max_tasks_per_child": CHILD,
    "worker_pool_putlocks": POOL,
    "worker_pool_start_method": CHILD,
    "worker_proc_alive_timeout": CHILD,
}


def without_effect() -> dict[str, str]:
    """Names of settings, and the reason of each."""
    return dict(REASONS)
