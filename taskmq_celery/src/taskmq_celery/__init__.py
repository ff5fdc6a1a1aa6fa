"""Celery's wire formats, broker drivers and graph compiler, on the engine.

Nothing here imports ``celery``. The code that needs both is in ``celery._bridge``.
"""

import _taskmq_aliases

from . import _moved_modules

_taskmq_aliases.install(_moved_modules.MOVED)
