"""Optional support for other libraries. Each module imports its library.

This module registers the integrations that work without any setup. It imports each of them only
when the program uses its library, or asks for it in a setting.
"""

from __future__ import annotations

import dataclasses
import enum
import logging
import sys
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING

from taskmq.base.imports import requiring
from taskmq.client.extension_points import LOAD_HOOKS, NAMED_SINKS, RUN_HOOKS, SENTRY_HOOKS
from taskmq.codec.type_adapters import ADAPTER_FINDERS, TypeAdapter

if TYPE_CHECKING:
    from taskmq.app import App
    from taskmq.config import Config
    from taskmq.events import EventSink
    from taskmq.hooks import WorkerHook

logger = logging.getLogger("taskmq.app")

PYDANTIC_BASES = ("pydantic.main", "pydantic.v1.main")


def _manage_django_connections(app: App) -> None:
    if (loaded := sys.modules.get("django.apps")) is not None and loaded.apps.ready:
        from .django.connections import manage_connections

        manage_connections(app)


def _attach_sentry(app: App) -> bool:
    try:
        from .sentry import attach
    except ImportError as error:
        logger.warning("reporting jobs to Sentry needs sentry-sdk 2 or 3: %s", error)
        return True
    return attach(app)


def _otel_sink() -> EventSink:
    with requiring("opentelemetry-api"):
        from taskmq.observability.otel import OtelEventSink
    return OtelEventSink()


def _metrics_server(config: Config, stack: ExitStack) -> WorkerHook | None:
    if config.metrics is None:
        return None
    with requiring("prometheus-client"):
        from taskmq.observability.prometheus import MetricsServer
    return stack.enter_context(closing(MetricsServer(str(config.metrics))))


def _pydantic_adapter(kind: type) -> TypeAdapter | None:
    is_model = any(base.__module__ in PYDANTIC_BASES for base in kind.__mro__[1:])
    if not is_model and not _is_pydantic_type(kind):
        return None
    from taskmq.codec.pydantic_adapters import MODELS, VALUES

    return MODELS if is_model else VALUES


def _is_pydantic_type(kind: type) -> bool:
    """Whether pydantic alone knows the class, as with ``AwareDatetime`` and ``HttpUrl``."""
    if issubclass(kind, enum.Enum) or dataclasses.is_dataclass(kind):
        return False
    if kind.__module__ in PYDANTIC_BASES:  # BaseModel itself does not say which model to make
        return False
    if (kind.__module__, kind.__name__) == ("pydantic.types", "Json"):  # its values are parsed
        return False
    return hasattr(kind, "__get_pydantic_core_schema__") and "pydantic" in sys.modules


LOAD_HOOKS.append(_manage_django_connections)
SENTRY_HOOKS.append(_attach_sentry)
NAMED_SINKS["otel"] = _otel_sink
RUN_HOOKS.append(_metrics_server)
ADAPTER_FINDERS.append(_pydantic_adapter)
