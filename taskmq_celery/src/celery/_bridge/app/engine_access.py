"""The ways from a Celery app to the engine. Each loads the engine when it is first used."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from taskmq.base.first_use import cached_property
from taskmq.frontend import FrontEndApp

if TYPE_CHECKING:
    from argparse import Namespace

    from celery._bridge.engine import Built, EngineBuilder
    from celery._bridge.engine_app import CeleryEngine
    from celery._bridge.native.app import EngineApp
    from celery.app.base import Celery

__all__ = ["HasEngine"]


class HasEngine(FrontEndApp):
    """The engine methods of `celery.app.base.Celery`."""

    _engine: Built | None
    _native_app: EngineApp | None = None
    """`engine`, if the program has used it."""

    @cached_property
    def engine(self) -> EngineApp:
        """The app's native API, a ``taskmq.App``: ``@app.engine.task`` makes a native task."""
        from celery._bridge.native.app import EngineApp

        self._native_app = EngineApp(cast("Celery", self))
        return self._native_app

    def _taskmq_engine(self) -> CeleryEngine:
        from celery._bridge.engine import engine_for

        return engine_for(cast("Celery", self))

    def _taskmq_run(self, command: str, arguments: Namespace) -> int:
        from celery._bridge.native.commands import run_celery_app

        return run_celery_app(cast("Celery", self), command, arguments)

    @staticmethod
    def _taskmq_engine_builder() -> EngineBuilder:
        """The function with which `engine_for` builds this app's engine."""
        from celery._bridge.engine_app import build_engine

        return build_engine
