"""Bootsteps: components that start and stop with a worker.

>>> from celery import bootsteps
>>> class Heartbeat(bootsteps.StartStopStep):
...     def start(self, parent): ...
...     def stop(self, parent): ...
>>> app.steps["worker"].add(Heartbeat)

A `Blueprint` sorts steps by their ``requires``, creates and starts them in that order, and stops
them in reverse.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from threading import Event
from typing import Any, ClassVar

from kombu.common import ignore_errors
from kombu.utils.imports import symbol_by_name

from celery.utils.graph import CycleError, DependencyGraph, GraphFormatter
from celery.utils.imports import qualname
from celery.utils.log import get_logger

__all__ = ("Blueprint", "ConsumerStep", "StartStopStep", "Step")

logger = get_logger(__name__)
debug = logger.debug

RUN, CLOSE, TERMINATE = 1, 2, 3
CLOSE_TIMEOUT = 10.0
"""Seconds to wait for a broker to confirm that a channel or connection is closed."""

IGNORE_ERRORS: tuple[type[BaseException], ...] = ()
"""Exceptions that `Blueprint.join` ignores. Applications with green threads add the exception that
kills one."""


class StepType(type):
    """Gives each step class its default ``name``."""

    name: Any
    requires: Any

    def __new__(
        cls, name: str, bases: tuple[type, ...], attrs: dict[str, Any], **kwargs: Any
    ) -> StepType:
        module = attrs.get("__module__")
        path = f"{module}.{name}" if module else name
        attrs.setdefault("__qualname__", name)
        attrs["name"] = attrs.get("name") or path
        return super().__new__(cls, name, bases, attrs, **kwargs)

    def __str__(cls) -> str:
        return str(cls.name)

    def __repr__(cls) -> str:
        needed = ", ".join(str(getattr(other, "name", other)) for other in cls.requires)
        return f"step:{cls.name}{{{needed}}}"


class Step(metaclass=StepType):
    """A component of a worker's startup.

    ``requires`` lists the steps that come first, as classes or paths (``"module:Class"``). A
    ``conditional`` step is included only if ``enabled``. The ``last`` step comes after all others.
    """

    name: Any = None
    label: str | None = None
    conditional: ClassVar[bool] = False
    requires: Any = ()
    last: ClassVar[bool] = False
    enabled: bool = True
    _waits_for_broker: ClassVar[bool] = False
    """Whether the steps that do not require this one should start before it."""

    def __init__(self, parent: Any, **kwargs: Any) -> None:
        """``kwargs`` are the worker's options, including user-defined ones."""

    def include_if(self, parent: Any) -> bool:
        """Whether the step is included."""
        return self.enabled

    def instantiate(self, name: Any, *args: Any, **kwargs: Any) -> Any:
        return symbol_by_name(name)(*args, **kwargs)

    def include(self, parent: Any) -> bool:
        return self._should_include(parent)[0]

    def _should_include(self, parent: Any) -> tuple[bool, Any]:
        is_included = self.include_if(parent)
        return (True, self.create(parent)) if is_included else (False, None)

    def create(self, parent: Any) -> Any:
        """Create the step's component, and return a service to start and stop, if any."""

    @property
    def alias(self) -> str:
        return self.label or str(self.name).rpartition(".")[2]

    def info(self, obj: Any) -> Any:
        """The step's contribution to the worker's statistics."""

    def __repr__(self) -> str:
        return f"<step: {self.alias}>"


class StartStopStep(Step):
    """A step that starts and stops with the worker. By default it delegates to the object that
    ``create`` returned."""

    obj: Any = None

    def start(self, parent: Any) -> Any:
        if self.obj:
            return self.obj.start()
        return None

    def stop(self, parent: Any) -> Any:
        if self.obj:
            return self.obj.stop()
        return None

    def close(self, parent: Any) -> Any:
        """Called when the worker is about to stop."""

    def terminate(self, parent: Any) -> Any:
        """Called instead of `stop` on a cold shutdown."""
        if self.obj:
            return getattr(self.obj, "terminate", self.obj.stop)()
        return None

    def include(self, parent: Any) -> bool:
        included, service = self._should_include(parent)
        if included:
            self.obj = service
            parent.steps.append(self)
        return included


class ConsumerStep(StartStopStep):
    """A step that consumes its own messages. ``get_consumers(channel)`` returns the kombu
    consumers."""

    requires: Any = ("celery.worker.consumer:Connection",)
    consumers: Any = None

    def get_consumers(self, channel: Any) -> Any:
        raise NotImplementedError("a consumer step has get_consumers(channel)")

    def start(self, c: Any) -> None:
        channel = c.connection.channel()
        if c.connection.transport.driver_type == "sqs":
            channel.hub = None  # or kombu would poll on the hub as well
        self.consumers = self.get_consumers(channel)
        for consumer in self.consumers or ():
            consumer.consume()

    def stop(self, c: Any) -> None:
        self._close(c)

    def shutdown(self, c: Any) -> None:
        self._close(c, cancel=False)

    def _close(self, c: Any, cancel: bool = True) -> None:
        from celery._bridge.bounded_waits import call_or_abandon  # loads the engine

        consumers, self.consumers = self.consumers, None

        def close() -> None:
            channels = {}
            for consumer in consumers:
                if cancel:
                    ignore_errors(c.connection, consumer.cancel)
                if consumer.channel:
                    channels[id(consumer.channel)] = consumer.channel
            for channel in channels.values():
                ignore_errors(c.connection, channel.close)

        if consumers:
            call_or_abandon(close, CLOSE_TIMEOUT, f"closing the consumers of {self.alias}")


class StepFormatter(GraphFormatter):
    """Draws a blueprint's steps, and marks the last step and the conditional ones."""

    blueprint_prefix = "=> "
    conditional_prefix = "? "
    blueprint_scheme: ClassVar[dict[str, Any]] = {"shape": "parallelogram", "color": "slategray4"}
    to_last_scheme: ClassVar[dict[str, Any]] = {"arrowhead": "none", "color": "darkseagreen3"}

    def label(self, step: Any) -> str | None:
        if not step:
            return None
        return self._get_prefix(step) + str(step.name).rpartition(".")[2]

    def _get_prefix(self, step: Any) -> str:
        if step.last:
            return self.blueprint_prefix
        return self.conditional_prefix if step.conditional else ""

    def node(self, obj: Any, **attrs: Any) -> Any:
        return self.draw_node(obj, self.blueprint_scheme if obj.last else self.node_scheme, attrs)

    def edge(self, a: Any, b: Any, **attrs: Any) -> Any:
        style = self.to_last_scheme if a.last else {}
        return self.draw_edge(a, b, self.edge_scheme, {**attrs, **style})


class Blueprint:
    """A set of steps, such as a worker's, and their lifecycle.

    `apply` raises ``ValueError`` if steps require each other.
    """

    GraphFormatter = StepFormatter

    name: Any = None
    state: int | None = None
    started: int = 0
    default_steps: ClassVar[set[Any]] = set()
    state_to_name: ClassVar[dict[int | None, str]] = {
        None: "initializing",
        0: "initializing",
        RUN: "running",
        CLOSE: "closing",
        TERMINATE: "terminating",
    }

    def __init__(
        self,
        steps: Iterable[Any] | None = None,
        name: str | None = None,
        on_start: Callable[[], Any] | None = None,
        on_close: Callable[[], Any] | None = None,
        on_stopped: Callable[[], Any] | None = None,
    ) -> None:
        self.name = name or self.name or qualname(type(self))
        self.types = {*(steps or ()), *self.default_steps}
        self.on_start = on_start
        self.on_close = on_close
        self.on_stopped = on_stopped
        self.shutdown_complete = Event()
        self.steps: dict[str, Any] = {}
        self.order: list[Any] = []
        self.graph = DependencyGraph()

    # -- building ----------------------------------------------------------------------------

    def load_step(self, step: Any) -> tuple[str, Any]:
        """Resolve a step class or path to its name and class. Raises ``ImportError``."""
        cls = symbol_by_name(step)
        return cls.name, cls

    def claim_steps(self) -> dict[str, Any]:
        """The blueprint's step classes, by name."""
        return dict(map(self.load_step, self.types))

    def apply(self, parent: Any, **kwargs: Any) -> Blueprint:
        """Create the steps in order, and add the included ones to ``parent.steps``."""
        self.steps = self.claim_steps()
        self.order = [cls(parent, **kwargs) for cls in self._finalize_steps(self.steps)]
        self.steps = {step.name: step for step in self.order}
        for step in self.order:
            step.include(parent)
        return self

    def connect_with(self, other: Blueprint) -> None:
        """Add another blueprint's steps to `graph`, as dependencies of this one's last step. Both
        must have been applied."""
        self.graph.connect(other.graph)
        if self.order and other.order:
            self.graph.add_edge(type(self.order[-1]), type(other.order[-1]))

    def _find_last(self) -> Any:
        """The step marked ``last``, or ``None``."""
        return next((step for step in self.steps.values() if step.last), None)

    def _finalize_steps(self, steps: dict[str, Any]) -> list[Any]:
        """Add the required steps to ``steps``, build `graph`, and return the classes in dependency
        order. Raises ``ImportError`` for a missing step."""
        waiting = list(steps.values())
        while waiting:
            for name, cls in map(self.load_step, waiting.pop().requires):
                if name not in steps:
                    steps[name] = cls
                    waiting.append(cls)
        pairs = []
        for _, cls in sorted(steps.items()):
            required = dict(map(self.load_step, cls.requires))
            if cls.last:
                required.update({name: other for name, other in steps.items() if not other.last})
            pairs.append((cls, [other for _, other in sorted(required.items())]))
        self.graph = DependencyGraph(pairs, formatter=self.GraphFormatter(root=self._find_last()))
        try:
            order = self.graph.topsort()
        except CycleError as error:
            raise ValueError(f"steps of {self.name} require each other: {error}") from None
        late: set[Any] = set()
        for cls in order:
            if cls._waits_for_broker or late.intersection(self.graph[cls]):
                late.add(cls)
        return sorted(order, key=late.__contains__)

    # -- lifecycle ---------------------------------------------------------------------------

    def start(self, parent: Any) -> None:
        """Start the steps in order. Their errors propagate."""
        self.state = RUN
        if self.on_start:
            self.on_start()
        for number, step in enumerate(parent.steps, 1):
            debug("| %s: Starting %s", self.name, step.alias)
            self.started = number
            step.start(parent)

    def human_state(self) -> str:
        return self.state_to_name[self.state or 0]

    def info(self, parent: Any) -> dict[str, Any]:
        details: dict[str, Any] = {}
        for step in parent.steps:
            details.update(step.info(parent) or {})
        return details

    def close(self, parent: Any) -> None:
        if self.on_close:
            self.on_close()
        self.send_all(parent, "close", "closing", reverse=False)

    def restart(
        self,
        parent: Any,
        method: str = "stop",
        description: str = "restarting",
        propagate: bool = False,
    ) -> None:
        """Stop the steps in reverse order, so that they can be started again."""
        self.send_all(parent, method, description, propagate=propagate)

    def send_all(
        self,
        parent: Any,
        method: str,
        description: str | None = None,
        reverse: bool = True,
        propagate: bool = True,
        args: Any = (),
    ) -> None:
        """Call a method on every step that has it, in reverse order by default. After an
        interrupted start, unstarted steps get only ``close``."""
        started = list(parent.steps)
        if self.started and method != "close":
            started = started[: self.started]
        for step in reversed(started) if reverse else started:
            call = getattr(step, method, None)
            if call is None:
                continue
            debug("| %s: %s %s", self.name, (description or method).capitalize(), step.alias)
            try:
                call(parent, *args)
            except Exception as error:
                if propagate:
                    raise
                logger.exception("Error on %s %s: %r", description or method, step.alias, error)

    def stop(self, parent: Any, close: bool = True, terminate: bool = False) -> None:
        """Stop the steps in reverse order. An error is logged and does not stop the others."""
        if self.state in (CLOSE, TERMINATE):
            return
        action = ("terminate", "terminating") if terminate else ("stop", "stopping")
        if self.state == RUN:
            if close:
                try:
                    self.close(parent)
                except Exception as error:
                    logger.exception("Error on closing %s: %r", self.alias, error)
            self.state = TERMINATE if terminate else CLOSE
            self.restart(parent, *action)
        if self.on_stopped:
            self.on_stopped()
        self.state = TERMINATE
        self.shutdown_complete.set()

    def join(self, timeout: float | None = None) -> None:
        """Wait up to ``timeout`` seconds for the blueprint to stop."""
        with suppress(*IGNORE_ERRORS):
            self.shutdown_complete.wait(timeout=timeout)

    @property
    def alias(self) -> str:
        return str(self.name).rpartition(".")[2]

    def __getitem__(self, name: str) -> Any:
        return self.steps[name]
