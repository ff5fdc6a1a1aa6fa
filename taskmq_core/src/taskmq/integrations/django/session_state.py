"""What a job's statements leave in a database session."""

from __future__ import annotations

import re

__all__ = ["SessionState", "Setting"]

Setting = tuple[str, object]
"""A statement and its parameters."""

_START = r"(?:\s|/\*.*?\*/|--[^\n]*\n)*"
_FLAGS = re.IGNORECASE | re.DOTALL
SET = re.compile(rf"{_START}(?:RE)?SET\s+(?!LOCAL\b|TRANSACTION\b|CONSTRAINTS\b)", _FLAGS)
SET_CONFIG = re.compile(r"\bset_config\s*\((?![^()]*,\s*true\s*\))", _FLAGS)
NOT_REPEATABLE = re.compile(r";\s*\S|\b(?:from|into)\b", _FLAGS)
"""Marks a statement that does more than change a setting."""
SESSION_OBJECT = re.compile(
    rf"{_START}(CREATE\s+(GLOBAL\s+|LOCAL\s+)?TEMP|LISTEN\b|PREPARE\b|DECLARE\b|LOCK\s+TABLES\b)",
    _FLAGS,
)
TAKES_LOCK = re.compile(r"\b(pg_(try_)?advisory_lock(_shared)?|get_lock)\s*\(", _FLAGS)
RELEASES_LOCK = re.compile(r"\b(pg_advisory_unlock(_shared)?|release_lock)\s*\(", _FLAGS)
MAX_SETTINGS = 20


class SessionState:
    """Settings can be repeated on another connection. Locks and temporary objects cannot."""

    def __init__(self) -> None:
        self.settings: list[Setting] = []
        self._uncommitted: list[Setting] = []
        self._locks = 0
        self._has_objects = False

    @property
    def is_bound(self) -> bool:
        """Whether the job needs this very session."""
        return self._has_objects or self._locks > 0

    def note(self, sql: str, params: object, *, may_roll_back: bool) -> None:
        """A statement has run. With ``may_roll_back``, a setting counts only after `commit`."""
        if SET.match(sql) or SET_CONFIG.search(sql):
            if NOT_REPEATABLE.search(sql):
                self._has_objects = True
            else:
                self._add(self._uncommitted if may_roll_back else self.settings, (sql, params))
        self._has_objects |= SESSION_OBJECT.match(sql) is not None
        self._locks += len(TAKES_LOCK.findall(sql)) - len(RELEASES_LOCK.findall(sql))

    def _add(self, settings: list[Setting], setting: Setting) -> None:
        settings[:] = [each for each in settings if each != setting]
        if len(settings) < MAX_SETTINGS:
            settings.append(setting)
        else:
            self._has_objects = True

    def commit(self) -> None:
        for setting in self._uncommitted:
            self._add(self.settings, setting)
        self._uncommitted = []

    def roll_back(self) -> None:
        self._uncommitted = []

    def end_session(self) -> None:
        """Only the settings go on."""
        self._uncommitted, self._locks, self._has_objects = [], 0, False
