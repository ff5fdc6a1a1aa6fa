"""The bootstep for native delayed delivery."""

from __future__ import annotations

from celery import bootsteps

from .tasks import Tasks

__all__ = ("DelayedDelivery",)


class DelayedDelivery(bootsteps.StartStopStep):
    """For steps that require it. `Tasks` declares the delay queues with the others."""

    requires = (Tasks,)
