"""The same tasks in two APIs. A real project needs only one of the two modules."""

from django.conf import settings

if settings.USE_CELERY:
    from .celery import fulfil, send_mailing, signal, submit
else:
    from .native import fulfil, send_mailing, signal, submit

__all__ = ["fulfil", "send_mailing", "signal", "submit"]
