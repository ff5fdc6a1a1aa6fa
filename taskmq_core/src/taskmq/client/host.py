"""`Host`: the web framework whose transactions and test runs an app follows."""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from taskmq.transport import Transport
from taskmq.transport.to_thread import transaction_thread_finders

from .extension_points import HOST

if TYPE_CHECKING:
    from taskmq.call import Call

    from .front_end import AfterCommit
    from .outbox import Outbox
    from .results.result import Result

__all__ = ["Host"]


class Host(ABC):
    """Django's is the only one. See `Runtime.current_host`."""

    @abstractmethod
    def follow_test_run(self) -> None:
        """Change the app's settings and store if a test run or a test has begun or ended."""

    @abstractmethod
    def test_store(self) -> Transport | None:
        """The store to open in place of the one that the config names, if any."""

    @abstractmethod
    def transactions(self) -> Sequence[object]:
        """The connections whose commit a submit waits for."""

    @abstractmethod
    def outboxes(self) -> Sequence[Outbox]:
        """The outboxes in the framework's databases."""

    @abstractmethod
    def implicit_connection(self) -> object | None:
        """See `FrontEnd.implicit_connection`."""

    @abstractmethod
    def signal_transaction(self) -> AfterCommit | None:
        """See `FrontEnd.signal_transaction`."""

    @abstractmethod
    def submit_many(
        self,
        calls: Sequence[Call[Any]],
        connection: object | None,
        store: Callable[[object | None], list[Result[Any]]],
    ) -> list[Result[Any]]:
        """`App.submit_many`. ``store`` submits the calls now, with the connection that it gets."""


def _import_host() -> None:
    """A process's first submit may be async. The host's import adds the finder that it needs."""
    if "django.db" in sys.modules:
        HOST[0]()


transaction_thread_finders.append(_import_host)
