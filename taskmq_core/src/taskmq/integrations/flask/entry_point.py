"""The app for commands and child processes: the extension of the Flask app."""

from __future__ import annotations

import os
from typing import Any

from flask import current_app, has_app_context
from flask.cli import ScriptInfo

_script = ScriptInfo(app_import_path=os.environ.get("FLASK_APP"))


def __getattr__(name: str) -> Any:
    if name != "app":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return (current_app if has_app_context() else _script.load_app()).extensions["taskmq"]
