"""Report failed jobs and traces to Sentry. Needs sentry-sdk 2 or 3.

An app starts to report by itself once ``sentry_sdk.init()`` has been called in its process.
"""

from .middleware import attach
from .options import TaskmqIntegration

__all__ = ["TaskmqIntegration", "attach"]
