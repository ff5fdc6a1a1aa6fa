"""An encrypting serializer, and a search for text that has bypassed it."""

import base64
import hashlib

from kombu import serialization
from kombu.utils import json

NAME = "cipher"


def register():
    serialization.register(NAME, _encrypt, _decrypt, "application/x-cipher", "binary")


def _xor(data):
    stream = hashlib.shake_128(b"test key").digest(len(data))
    return (int.from_bytes(data, "big") ^ int.from_bytes(stream, "big")).to_bytes(len(data), "big")


def _encrypt(value):
    return _xor(json.dumps(value).encode())


def _decrypt(data):
    return json.loads(_xor(bytes(data)))


def is_readable(text, data):
    """Whether ``data`` holds the text, plainly or in Base64 at any alignment."""
    plain = text.encode()
    encoded = [base64.b64encode(plain[skip:])[: (len(plain) - skip) // 3 * 4] for skip in range(3)]
    return any(form in data for form in [plain, *encoded])
