"""Set up an app's payload store, spool, outbox and encryption, each imported only if needed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from taskmq.base.clock import Clock
from taskmq.base.deadlines import within
from taskmq.base.urls import normalized
from taskmq.config import Config
from taskmq.errors import ConfigError
from taskmq.jobs.active_job import HasConfig
from taskmq.jobs.envelope import Sealed
from taskmq.plugins import Plugins
from taskmq.transport import Transport
from taskmq.transport.documents import aliases

from .buffered_calls import enqueue_late

if TYPE_CHECKING:
    from taskmq.payloads import Offload, PayloadStore
    from taskmq.transports.encryption.backlog import BacklogCipher
    from taskmq.transports.encryption.cipher import Cipher

    from .outbox import Outbox
    from .spool import Spool

__all__ = [
    "backlog_cipher",
    "make_cipher",
    "make_offload",
    "make_outbox",
    "make_spool",
    "view_for_handles",
    "with_encryption",
]


def make_cipher(config: Config) -> Cipher | None:
    """``None`` without keys. Raises `ConfigError` if the library is missing."""
    if not config.encryption_keys:
        return None
    from taskmq.transports.encryption.cipher import Cipher

    return Cipher(config.encryption_keys)


def with_encryption(store: Transport, config: Config, clock: Clock) -> Transport:
    """The store itself without keys, and in eager mode, where no job leaves the process."""
    if not config.encryption_keys or config.eager:
        return store
    from taskmq.transports.encryption.transport import EncryptedTransport

    if isinstance(store, EncryptedTransport):  # it was taken from another app
        store = store.inner
    return EncryptedTransport(store, config, clock)


def backlog_cipher(config: Config) -> BacklogCipher | None:
    """The cipher of the spool and the outbox; ``None`` without keys."""
    if not config.encryption_keys:
        return None
    from taskmq.transports.encryption.backlog import BacklogCipher

    return BacklogCipher(config.encryption_keys)


def make_offload(
    config: Config,
    plugins: Plugins,
    given: PayloadStore | None,
    cipher: Cipher | None,
    runtime: HasConfig,
) -> Offload | None:
    """The offloader for ``given`` or ``config.payload_store``; ``None`` if there is neither."""
    url, above = config.payload_store, config.offload_above
    if given is None and url is None:
        if above is not None:
            raise ConfigError("offload_above needs a payload_store, e.g. file:///var/payloads")
        return None
    from taskmq.payloads import Offload, open_payload_store

    return Offload(lambda: given or open_payload_store(str(url), plugins), above, cipher, runtime)


def make_spool(config: Config, store: Callable[[], Transport]) -> Spool | None:
    """The spool that forwards to ``store()``; ``None`` without one, and in eager mode."""
    if config.spool is None or config.eager:
        return None
    from .spool import Spool

    def send(sealed: Sequence[Sealed]) -> None:
        with within(config.publish_timeout):
            aliases.save(store(), sealed, enqueue_late(store(), sealed))

    return Spool(config.spool, send, backlog_cipher(config))


def make_outbox(config: Config, store: Callable[[], Transport], channel: str = "") -> Outbox | None:
    """The outbox that is relayed to ``store()``; ``None`` without one, in eager mode, and if the
    store is in the same database."""
    if config.outbox is None or config.eager:
        return None
    if normalized(config.outbox) == normalized(config.transport) and not channel:
        return None
    from .outbox import open_outbox

    return open_outbox(config, store, channel, backlog_cipher(config))


def view_for_handles(store: Transport, outboxes: Sequence[Outbox], runtime: HasConfig) -> Transport:
    """A view of the store that accepts aliases, has the jobs in ``outboxes`` too, and waits out an
    outage inside a job."""
    from .alias_view import StoreWithAliases  # most workers read no results
    from .retrying_view import StoreWithRetries

    for outbox in outboxes:
        from .outbox import StoreWithOutbox

        store = StoreWithOutbox(store, outbox)
    return StoreWithRetries(StoreWithAliases(store), runtime)
