"""Keep the commands and the dashboard from writing plaintext to an encrypted store."""

from __future__ import annotations

from taskmq.errors import ConfigError, TransportUnavailable
from taskmq.jobs.documents import HASH_SECRET_KIND
from taskmq.transport import keeps_jobs

from .store_access import StoreAccess

__all__ = ["refuse_plaintext"]


def refuse_plaintext(runtime: StoreAccess) -> None:
    """Raises `ConfigError` if the app has no keys and its store was used with some."""
    if runtime.config.encryption_keys or not keeps_jobs(runtime.transport):
        return
    try:
        is_encrypted = bool(runtime.transport.documents(HASH_SECRET_KIND))
    except TransportUnavailable:
        if runtime.spool is None:
            raise
        return  # a submit must still reach the spool
    if is_encrypted:
        raise ConfigError(
            "this store's jobs are encrypted, and these values would be stored as plaintext: "
            "set TASKMQ_ENCRYPTION_KEYS, or use an app that has encryption_keys"
        )
