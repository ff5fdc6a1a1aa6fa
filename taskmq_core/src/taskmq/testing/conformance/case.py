"""One conformance case: a guarantee of the transport contract and its test."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from taskmq.errors import ConfigError
from taskmq.transport import Capabilities, Transport

from .subject import Subject

__all__ = ["Case", "case", "optional_case"]


@dataclass(frozen=True)
class Case:
    """A function that checks a store, which is empty when it is called.

    ``needs`` names the fields of `Capabilities` that the case requires.
    """

    facet: str
    name: str
    needs: tuple[str, ...]
    body: Callable[[Subject], None]
    probe: Callable[[Transport], object] | None = None
    """Calls the optional operation that the case requires."""

    def refusal(self, transport: Transport) -> str:
        """Why the transport refuses that operation; empty if it does not."""
        try:
            if self.probe is not None:
                self.probe(transport)
        except ConfigError as error:
            return str(error)
        return ""

    def missing(self, capabilities: Capabilities) -> list[str]:
        """The required capabilities that the transport lacks."""
        return [need for need in self.needs if not getattr(capabilities, need)]

    @property
    def promise(self) -> str:
        """The guarantee that the case checks, in one sentence."""
        text = self.body.__doc__ or self.name.replace("_", " ")
        return " ".join(text.split())

    def __str__(self) -> str:
        return f"{self.facet}/{self.name}"


def case(*needs: str) -> Callable[[Callable[[Subject], None]], Case]:
    """Make a function a `Case` of the facet that its module is named after."""

    def wrap(body: Callable[[Subject], None]) -> Case:
        return Case(body.__module__.rpartition(".")[2], body.__name__, needs, body)

    return wrap


def optional_case(
    probe: Callable[[Transport], object],
) -> Callable[..., Callable[[Callable[[Subject], None]], Case]]:
    """A `case` decorator whose cases are skipped if ``probe`` raises `ConfigError`."""
    return lambda *needs: lambda body: replace(case(*needs)(body), probe=probe)
