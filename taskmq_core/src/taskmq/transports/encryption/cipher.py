"""Encrypt bytes and text with Fernet."""

from __future__ import annotations

import base64
import hmac
import re
from collections.abc import Sequence

from taskmq.codec import CIPHERTEXT, CIPHERTEXT_PATTERN
from taskmq.errors import ConfigError

try:
    from cryptography.fernet import Fernet, InvalidToken, MultiFernet
except ImportError as error:
    raise ConfigError(
        f"encryption_keys needs the cryptography package ({error}): install taskmq with the "
        "extra 'encryption'"
    ) from None

__all__ = ["Cipher", "derive"]

IN_TEXT = re.compile(CIPHERTEXT_PATTERN)


class Cipher:
    """The first key encrypts, and all decrypt. Thread-safe."""

    def __init__(self, keys: Sequence[str]) -> None:
        self.keys = keys
        self._fernet = MultiFernet([Fernet(key) for key in keys])

    def encrypt(self, data: bytes) -> bytes:
        """`CIPHERTEXT` and a token, in ASCII."""
        return CIPHERTEXT + self._fernet.encrypt(data)

    def decrypt(self, data: bytes) -> bytes | None:
        """``None`` unless this is intact ciphertext of one of the keys."""
        if not data.startswith(CIPHERTEXT):
            return None
        try:
            return self._fernet.decrypt(data[len(CIPHERTEXT) :])
        except InvalidToken:
            return None

    def encrypt_text(self, text: str) -> str:
        return text and self.encrypt(text.encode()).decode()

    def decrypt_text(self, text: str) -> str:
        """Decrypt each token in the text that can be. A store joins several in a history entry."""
        return IN_TEXT.sub(self._decrypt_match, text)

    def _decrypt_match(self, match: re.Match[str]) -> str:
        plain = self.decrypt(match[0].encode())
        return match[0] if plain is None else plain.decode(errors="replace")


def derive(key: str, purpose: str) -> bytes:
    """A value that depends on the key and does not reveal it."""
    return hmac.digest(base64.urlsafe_b64decode(key), f"taskmq {purpose}".encode(), "sha256")
