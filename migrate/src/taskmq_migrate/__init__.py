"""Convert a repository from Celery to taskmq, file by file."""

from . import _moved_modules

_moved_modules.install()
