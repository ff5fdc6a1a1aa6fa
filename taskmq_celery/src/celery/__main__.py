"""The entry point of ``python -m celery`` and of the ``celery`` command."""

from __future__ import annotations

import sys

from celery import maybe_patch_concurrency

__all__ = ("main",)


def main() -> None:
    """Run the command line; exits."""
    if "multi" not in sys.argv:
        maybe_patch_concurrency()
    from celery.bin.celery import main as _main  # imported after monkey-patching

    sys.exit(_main())


if __name__ == "__main__":
    main()
