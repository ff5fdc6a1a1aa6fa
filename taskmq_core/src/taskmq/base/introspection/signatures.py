"""Read a function's signature and annotations on every supported Python.

From Python 3.14 on, an annotation is evaluated when it is read, which fails for a name that is
imported under ``TYPE_CHECKING``. Here such a name becomes a ``ForwardRef``.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any

if sys.version_info >= (3, 14):
    from annotationlib import Format

__all__ = ["annotations_of", "signature_of"]


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like ``inspect.signature``, also in raising ``TypeError`` and ``ValueError``."""
    if sys.version_info >= (3, 14):
        return inspect.signature(
            function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF
        )
    return inspect.signature(function, follow_wrapped=follow_wrapped)


def annotations_of(function: Callable[..., Any]) -> dict[str, Any]:
    """A copy of the annotations by name. Strings stay strings."""
    try:
        if sys.version_info >= (3, 14):
            return inspect.get_annotations(function, format=Format.FORWARDREF)
        return inspect.get_annotations(function)
    except ValueError:  # the attribute is no dict, as on a mock
        return {}
