"""An app's outboxes: one in each of Django's databases."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, connections

from taskmq.config import Config
from taskmq.transport import Transport

from .outbox import DjangoOutbox, OutboxSubmit
from .transactions import connects_to

__all__ = ["INTEGRATION", "DjangoOutboxes"]

INTEGRATION = "taskmq.integrations.django"


class DjangoOutboxes:
    """The outboxes of one config. They are used only if the integration is an installed app."""

    def __init__(self, config: Config, store: Callable[[], Transport], *, is_plain: bool) -> None:
        self.config = config
        is_installed = apps.apps_ready and apps.is_installed(INTEGRATION)
        channel = ""
        if is_installed:
            channel = apps.get_app_config("taskmq").outbox_channel(config.transport)
        # Only the project's workers are certain to relay: those of a plain app may lack Django.
        self.are_relayed = is_installed and not (is_plain and channel)
        self._by_alias = {
            alias: DjangoOutbox(alias, channel, config, store)
            for alias, database in connections.settings.items()
            if not database["ENGINE"].endswith("dummy")
        }
        store_is_in_database = list(self._by_alias) == [DEFAULT_DB_ALIAS] and any(
            connects_to(connections[DEFAULT_DB_ALIAS], url)
            for url in (config.transport, config.outbox or "")
        )
        is_needed = self.are_relayed and not store_is_in_database
        self.in_use = list(self._by_alias.values()) if is_needed else []
        """Empty also if the only database holds the store, or the outbox of ``config``."""

    def is_read_only(self, connection: Any) -> bool:
        table = self._by_alias[connection.alias].table
        was_read_only = table.access(connection).is_read_only
        return was_read_only and table.access(connection, recheck=True).is_read_only

    def submit_in(self, transactions: Sequence[Any]) -> OutboxSubmit | None:
        """``None`` if all are read-only. ``ATOMIC_REQUESTS`` may include a replica or a foreign
        database, whose commit a job does not wait for if another can hold it."""
        for recheck in (False, True):
            known = {
                x: self._by_alias[x.alias].table.access(x, recheck=recheck) for x in transactions
            }
            if usable := [each for each in transactions if known[each].may_insert]:
                break
        else:  # The insert fails, and says what the database lacks.
            usable = [each for each in transactions if not known[each].is_read_only][:1]
        return OutboxSubmit({x: self._by_alias[x.alias] for x in usable}) if usable else None
