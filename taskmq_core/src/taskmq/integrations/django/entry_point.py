"""The app for commands and child processes. Importing this module sets Django up."""

from .project import get_app

__all__ = ["app"]

app = get_app()
app.load()
