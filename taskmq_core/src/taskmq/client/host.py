"""`Host`: the web framework whose transactions and test runs an app follows."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from taskmq.transport import Transport

if TYPE_CHECKING:
    from .outbox import Outbox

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
    def signal_transaction(self) -> Callable[[Callable[[], object]], None] | None:
        """See `FrontEnd.signal_transaction`."""

    @abstractmethod
    def submit_many(
        self,
        calls: Sequence[Any],
        connection: object | None,
        store: Callable[[object | None], list[Any]],
    ) -> list[Any]:
        """`App.submit_many`. ``store`` submits the calls now, with the connection that it gets."""
