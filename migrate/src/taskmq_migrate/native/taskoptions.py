"""Task options by how they are converted."""

__all__ = ["DROPPED", "NATIVE", "RENAMED", "SAME"]

SAME = frozenset({"name", "bind", "queue", "expires"})
NATIVE = frozenset(
    {"ack", "convert", "hard_timeout", "rate_scope", "retry", "store_result", "timeout"}
    | {"max_deliveries"}
)
RENAMED = {"soft_time_limit": "timeout", "time_limit": "hard_timeout"}
DROPPED = frozenset(
    {
        "lazy",
        "send_events",
        "shared",
        "store_errors_even_if_ignored",
        "task_track_started",  # A setting; as an option it has no effect in Celery either.
        "throws",
        "track_started",
        "trail",
    }
)
"""Options that mean nothing to a native app. They still matter while the app is Celery's."""
