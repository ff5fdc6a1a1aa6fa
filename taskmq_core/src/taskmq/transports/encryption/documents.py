"""Encrypt the shared documents that hold users' values.

Progress and plans are also needed without the key, to show or prune their jobs. They are stored as
a placeholder in their usual format, with the ciphertext as a last item that readers ignore.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from taskmq.codec import CIPHERTEXT, ENCRYPTED, Payload
from taskmq.jobs.documents import EARLY_OUTCOME_KIND, SCHEDULE_KIND, Document, DocumentChange
from taskmq.transport.documents import job_logs, progress, workflow_plans

from .cipher import Cipher

__all__ = ["decrypt_document", "encrypt_change"]


def _progress(data: bytes) -> msgspec.Struct:
    report = msgspec.json.decode(data, type=progress.Report)
    return replace(report, state="ENCRYPTED", meta=Payload(ENCRYPTED, b""), envelope=b"")


def _plan_head(data: bytes) -> msgspec.Struct:
    return replace(msgspec.json.decode(data, type=workflow_plans.Head), name="(encrypted)")


def _plan_graph(data: bytes) -> msgspec.Struct:
    nodes = msgspec.json.decode(data, type=workflow_plans.Graph).nodes
    unnamed = tuple(replace(node, name=f"{node.task}#{at}") for at, node in enumerate(nodes, 1))
    return workflow_plans.Graph(("",), (0,) * len(nodes), unnamed)


PLACEHOLDERS: dict[str, Callable[[bytes], msgspec.Struct]] = {
    progress.KIND: _progress,
    workflow_plans.KIND: _plan_head,
    workflow_plans.NODES: _plan_graph,
}
KINDS = frozenset({*PLACEHOLDERS, EARLY_OUTCOME_KIND, SCHEDULE_KIND, job_logs.KIND})


def encrypt_change(cipher: Cipher, change: DocumentChange) -> DocumentChange:
    """A plan from the outbox is encrypted already, and is left unchanged."""
    if change.kind not in KINDS or change.data is None or _ciphertext(change.kind, change.data):
        return change
    data = cipher.encrypt(change.data)
    if change.kind in PLACEHOLDERS:
        shown = msgspec.json.encode(PLACEHOLDERS[change.kind](change.data))
        data = shown[:-1] + (b',"%b"]' if shown.endswith(b"]") else b',"encrypted":"%b"}') % data
    return replace(change, data=data)


def decrypt_document(cipher: Cipher, document: Document) -> Document:
    """It is returned unchanged if it is plaintext or cannot be decrypted."""
    if document.kind not in KINDS:
        return document
    plain = cipher.decrypt(_ciphertext(document.kind, document.data))
    return document if plain is None else replace(document, data=plain)


def _ciphertext(kind: str, data: bytes) -> bytes:
    token = data[:-2].rpartition(b'"')[2] if kind in PLACEHOLDERS else data
    return token if token.startswith(CIPHERTEXT) else b""
