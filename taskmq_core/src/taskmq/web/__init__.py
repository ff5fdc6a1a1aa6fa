"""The dashboard and its JSON API, as an ASGI app. Needs the ``web`` extra."""

from .access import User
from .application import create_app

__all__ = ["User", "create_app"]
