"""The error for a call that has waited ``broker_pool_acquire_timeout`` for a connection."""

from __future__ import annotations

from typing import Any

from kombu.exceptions import OperationalError

__all__ = ["pool_timeout_error"]


def pool_timeout_error(conf: Any) -> OperationalError:
    """An error that names the two relevant settings and their values."""
    return OperationalError(
        f"Timed out waiting for a broker connection: all {conf.broker_pool_limit} stayed busy for "
        f"{conf.broker_pool_acquire_timeout} s. "
        "Raise broker_pool_limit or broker_pool_acquire_timeout."
    )
