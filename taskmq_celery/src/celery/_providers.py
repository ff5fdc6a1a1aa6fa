"""Two things that low-level modules need from the top of the package.

``celery/__init__.py`` supplies them, because it runs before any other module. It cannot hand them
to `celery._state` directly: that module's thread-local objects must be created after gevent has
patched the process.
"""

from __future__ import annotations

TYPE_CHECKING = False  # ``import celery`` does not import typing
if TYPE_CHECKING:
    from collections.abc import Callable

    from click import Command

    from celery.app.base import Celery

app_class: Callable[[], type[Celery]]
"""The class of the app that is created when a program has none."""
command_line: Callable[[], Command]
"""The ``celery`` command, which `Celery.start` runs."""
