"""Set up an app's payload store and spool. Their packages are imported only if configured."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from taskmq.config import Config
from taskmq.envelope import Sealed
from taskmq.errors import ConfigError
from taskmq.plugins import Plugins
from taskmq.support.deadlines import within
from taskmq.transport import Producer

if TYPE_CHECKING:
    from taskmq.payloads import Offload, PayloadStore
    from taskmq.spool import Spool

__all__ = ["make_offload", "make_spool"]


def make_offload(config: Config, plugins: Plugins, given: PayloadStore | None) -> Offload | None:
    """The offloader for ``given`` or ``config.payload_store``; ``None`` if there is neither."""
    url, above = config.payload_store, config.offload_above
    if given is None and url is None:
        if above is not None:
            raise ConfigError("offload_above needs a payload_store, e.g. file:///var/payloads")
        return None
    from taskmq.payloads import Offload, open_payload_store

    return Offload(lambda: given or open_payload_store(str(url), plugins), above)


def make_spool(config: Config, producer: Callable[[], Producer]) -> Spool | None:
    """The spool that forwards to ``producer()``; ``None`` without one, and in eager mode."""
    if config.spool is None or config.eager:
        return None
    from taskmq.spool import Spool

    def send(sealed: Sequence[Sealed]) -> None:
        with within(config.publish_timeout):
            producer().enqueue(sealed)

    return Spool(config.spool, send)
