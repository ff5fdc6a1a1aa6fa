"""Compress the arguments of an envelope, with the standard library's algorithms."""

from __future__ import annotations

from typing import Protocol

__all__ = ["MAX_EXPANDED_BYTES", "compress", "decompress"]

MAX_EXPANDED_BYTES = 64 * 1024 * 1024
"""Larger data is neither compressed nor expanded, so a small job cannot fill a worker's memory."""
GZIP_WINDOW = 31


class _Decompressor(Protocol):
    @property
    def eof(self) -> bool: ...
    def decompress(self, data: bytes, max_length: int, /) -> bytes: ...


def compress(method: str, data: bytes) -> bytes:
    """Raises ``ValueError`` for an unknown method."""
    # Each library is imported on first use: Python can be built without bz2 and lzma.
    if method == "zlib":
        import zlib

        return zlib.compress(data)
    if method == "gzip":
        import gzip

        return gzip.compress(data, mtime=0)
    if method == "bzip2":
        import bz2

        return bz2.compress(data)
    if method == "lzma":
        import lzma

        return lzma.compress(data)
    raise ValueError(f"unknown compression {method!r}")


def decompress(method: str, data: bytes) -> bytes:
    """Raises ``ValueError`` if the method is not available, or the data is damaged or too large."""
    try:
        decompressor = _decompressor(method)
        expanded = decompressor.decompress(data, MAX_EXPANDED_BYTES + 1)
    except Exception as error:  # Each library has its own error class.
        raise ValueError(str(error)) from None
    if not decompressor.eof or len(expanded) > MAX_EXPANDED_BYTES:
        raise ValueError(f"the data is incomplete, or expands beyond {MAX_EXPANDED_BYTES:,} bytes")
    return expanded


def _decompressor(method: str) -> _Decompressor:
    if method in ("zlib", "gzip"):
        import zlib

        return zlib.decompressobj(GZIP_WINDOW if method == "gzip" else zlib.MAX_WBITS)
    if method == "bzip2":
        import bz2

        return bz2.BZ2Decompressor()
    if method == "lzma":
        import lzma

        return lzma.LZMADecompressor()
    raise ValueError(f"unknown compression {method!r}")
