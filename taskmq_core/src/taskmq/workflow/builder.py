"""`Workflow`: build a graph of calls and submit it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Literal

from msgspec.structs import replace

from taskmq.base.validation import name_of, one_of
from taskmq.call import Call, CallOptions
from taskmq.client.enqueue import WithDocuments
from taskmq.errors import ConfigError, TransportError
from taskmq.jobs.envelope import RunIf
from taskmq.jobs.ids import new_id
from taskmq.tasks.final_jobs import other_ends
from taskmq.tasks.task import Task
from taskmq.transport.documents import workflow_plans
from taskmq.transport.documents.workflow_plans import Plan, PlannedNode
from taskmq.transport.to_thread import submit_in_thread

from .joins import Joins, without_final_copy
from .mapping import check_inputs, collect_call, map_call
from .node import Node, NodeResult, Slot, take_nodes
from .run import WorkflowRun

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from taskmq.app import App


__all__ = ["OnFailure", "Workflow"]

OnFailure = Literal["finish", "cancel", "continue"]
"""What a node's failure does. ``finish``: its dependents are skipped and other nodes run.
``cancel``: the other nodes are revoked. ``continue``: its dependents run too, with a `LostJob` in
place of its result."""


class Workflow:
    """A graph of calls. Build it, then `submit` it or nest it in another workflow.

    A node passed as an argument becomes a dependency, and its result replaces it. A list of nodes
    becomes the list of their results. ``after=`` adds a dependency without passing a result. The
    workflow's result is that of its final node, or a list if there are several or they are a `map`.

    All jobs are stored atomically, and each becomes ready in the step that settles its last
    dependency. Raises `ConfigError` for an invalid graph.

    >>> flow = Workflow("thumbnails")
    >>> page = flow.add(fetch, url)
    >>> sizes = [flow.add(resize, page, width) for width in (100, 200)]
    >>> flow.add(publish, sizes)
    >>> flow.submit().get(timeout=60)
    """

    def __init__(self, name: str = "workflow", *, on_failure: OnFailure = "finish") -> None:
        name_of("Workflow.name", name)
        one_of("finish", "cancel", "continue")("Workflow.on_failure", on_failure)
        self.name = name
        self.on_failure: OnFailure = on_failure
        self.nodes: list[Node] = []
        self._members: set[Node] = set()
        self._mapped: set[Node] = set()  # each is an item of a list, even if it is the only one
        self._names: set[str] = set()
        self._numbers: dict[str, int] = {}  # the last number given to each name
        self._result: Node | None = None
        self._joins = Joins(self._add_join)

    def __repr__(self) -> str:
        return f"<workflow {self.name!r}, {len(self.nodes)} nodes>"

    # -- building ----------------------------------------------------------------------------

    def add(
        self,
        work: Task[..., Any] | Call[Any] | Workflow,
        *args: Any,
        after: Node | Iterable[Node] = (),
        name: str | None = None,
        run_if: RunIf | None = None,
        **kwargs: Any,
    ) -> NodeResult:
        """Add a call, a task with arguments, or a nested workflow, and return its node.

        The node depends on the nodes among its arguments and in ``after``. For a nested workflow,
        ``after`` applies to its root nodes. ``name`` is a display name; the default is the task's
        name, numbered if repeated.

        >>> flow.add(resize, page, 100)
        >>> flow.add(resize.call(page, 100).options(queue="images"), after=warm_up)
        """
        waits = (after,) if isinstance(after, Node) else tuple(after)
        if isinstance(work, Workflow):
            if args or kwargs or run_if is not None:
                raise ConfigError(
                    f"nested workflow {work.name!r} takes no arguments and no run_if: its own "
                    "nodes have them"
                )
            return self._nest(work, waits, name)
        return self._add_call(_call(work, args, kwargs), waits, name, run_if)

    def map(
        self,
        task: Any,
        over: Node | Iterable[Any],
        *,
        name: str | None = None,
        **options: Unpack[CallOptions],
    ) -> NodeResult:
        """Run a task for each item.

        For an iterable, return a list with one node per item. For a node that returns a list,
        return one node whose result is the list of results. ``options`` are those of
        `Call.options`.
        """
        if isinstance(over, Node):
            return self.add(map_call(task, over, dict(options)), name=name or f"map {task.name}")
        calls = [task.call(value) for value in over]
        if options:
            calls = [call.options(**options) for call in calls]
        nodes = [self._add_call(call, (), name, None) for call in calls]
        self._mapped.update(nodes)
        return nodes

    def on_error(
        self,
        task: Task[..., Any],
        *args: Any,
        of: Node | Iterable[Node] = (),
        **kwargs: Any,
    ) -> Node:
        """Run a task after the nodes in ``of`` (default: all) finish, if any did not succeed.

        Its first argument is the list of `LostJob` values; ``args`` and ``kwargs`` follow.

        >>> flow.on_error(alert, "#ops")
        """
        call = task.call([], *args, **kwargs)
        call = replace(call, args=call.args[1:])
        return self._add_handler(call, of, "failed", losses=True)

    def finally_(
        self,
        work: Task[..., Any] | Call[Any],
        *args: Any,
        of: Node | Iterable[Node] = (),
        **kwargs: Any,
    ) -> Node:
        """Run a call or task after the nodes in ``of`` (default: all) finish, with any outcome.

        >>> flow.finally_(delete_folder, folder)
        """
        return self._add_handler(_call(work, args, kwargs), of, "finished", losses=False)

    def returns(self, node: Node) -> None:
        """Use this node's result as the workflow's result."""
        if node not in self._members:
            raise ConfigError(f"{node!r} is not a node of workflow {self.name!r}")
        self._result = node

    # -- submitting --------------------------------------------------------------------------

    def submit(self, app: App | None = None, *, connection: object | None = None) -> WorkflowRun:
        """Store all of its jobs, all or none, in one round trip. ``app`` is that of its tasks by
        default. ``connection`` and the errors are as in `Task.submit`."""
        return _store(self, app or self._app(), connection)

    async def asubmit(
        self, app: App | None = None, *, connection: object | None = None
    ) -> WorkflowRun:
        """`submit` for asyncio callers; see `Task.asubmit`."""
        return await submit_in_thread(self.submit, app, connection=connection)

    def expand(
        self, workflow: str, make_id: Callable[[], str] = new_id
    ) -> tuple[list[Call[Any]], str]:
        """Return the calls, with ids, as members of ``workflow``, and the id of the result job
        (`taskmq.call.Expandable`)."""
        result = self.result_node()
        self._check_order()
        ids = {node: node.call.with_.id or make_id() for node in self.nodes}
        feeding = {slot.source for node in self.nodes for slot in node.slots} | {result}
        fail_fast = self.on_failure == "cancel"
        calls = []
        for node in self.nodes:
            call = node.call
            if call.with_.key is not None:
                raise ConfigError(
                    f"{node!r} has an idempotency key, which workflow jobs do not support"
                )
            if node.slots:
                check_inputs(node)
            part: Call[Any] = Call(
                call.task,
                call.args,
                call.kwargs,
                call.with_,
                after=node.dependencies(ids),
                run_if=node.run_if,
                workflow=workflow,
                fail_fast=fail_fast and not node.sees_to,
                feeds=node in feeding,
                id=ids[node],
            )
            calls.append(part)
        return calls, ids[result]

    def result_node(self) -> Node:
        """The node that supplies the workflow's result. If there are several final nodes, add one
        that collects them. Raises `ConfigError` for an empty workflow."""
        if self._result is not None:
            return self._result
        if not self.nodes:
            raise self._without_nodes()
        parts = [node for node in self.nodes if not node.sees_to] or self.nodes
        awaited = {slot.source for node in parts for slot in node.slots}
        ends = [node for node in parts if node not in awaited]
        if len(ends) > 1 or ends[0] in self._mapped:
            self._result = self.add(collect_call(ends), name="results")
        else:
            self._result = ends[0]
        return self._result

    # -- internals ----------------------------------------------------------------------------

    def _add_call(
        self, call: Call[Any], waits: Sequence[Node], name: str | None, run_if: RunIf | None
    ) -> Node:
        condition = run_if or ("finished" if self.on_failure == "continue" else "succeeded")
        own, slots = take_nodes(call, self._joins.inputs if condition == "succeeded" else None)
        if waits:
            slots += self._joins.waits(own, waits, condition)
        run_if = condition if slots else run_if or "succeeded"
        return self._add(Node(self._name(name or call.task.name), own, slots, run_if))

    def _add_join(self, call: Call[Any], slots: list[Slot], run_if: RunIf) -> Node:
        return self._add(Node(self._name("join"), call, slots, run_if, is_join=True))

    def _add(self, node: Node) -> Node:
        if node.slots and not self._members.issuperset(node.sources()):
            other = next(source for source in node.sources() if source not in self._members)
            raise ConfigError(f"{node!r} waits for {other!r}, which belongs to another workflow")
        self.nodes.append(node)
        self._members.add(node)
        self._result = None
        return node

    def _add_handler(
        self, call: Call[Any], of: Node | Iterable[Node], run_if: RunIf, *, losses: bool
    ) -> Node:
        watched = [of] if isinstance(of, Node) else list(of)
        watched = watched or [node for node in self.nodes if not node.sees_to and not node.is_join]
        if not watched:
            raise ConfigError(f"workflow {self.name!r} has no nodes yet: add them first")
        own, slots = take_nodes(call)
        if losses:
            slots = [Slot(each, 0, collect=True) for each in watched] + slots
        else:
            slots += [Slot(each) for each in watched]
        return self._add(Node(self._name(call.task.name), own, slots, run_if, sees_to=True))

    def _nest(self, other: Workflow, waits: Sequence[Node], name: str | None) -> Node:
        if other.on_failure == "cancel" != self.on_failure:
            raise ConfigError(
                f"nested workflow {other.name!r} has on_failure='cancel', which can only revoke "
                f"all of {self.name!r}. Set it on the outermost workflow, or remove it"
            )
        result = other.result_node()
        prefix = self._name(name or other.name)
        for node in other.nodes:
            if not node.slots:
                node.slots = self._joins.waits(node.call, waits, node.run_if)
            node.name = f"{prefix}/{node.name}"
            self._names.add(node.name)
        self.nodes += other.nodes
        self._members |= other._members
        other.nodes, other._members, other._result = [], set(), None
        self._result = None
        return result

    def _name(self, wanted: str) -> str:
        number = self._numbers.get(wanted, 0) + 1
        name = wanted if number == 1 else f"{wanted} {number}"
        while name in self._names:
            number += 1
            name = f"{wanted} {number}"
        self._numbers[wanted] = number
        self._names.add(name)
        return name

    def _check_order(self) -> None:
        """Check that each node comes after its dependencies. Only editing nodes directly can break
        this order and create a cycle."""
        seen: set[Node] = set()
        for node in self.nodes:
            if node.slots and not seen.issuperset(node.sources()):
                raise ConfigError(f"{node!r} depends on a node that was added after it")
            seen.add(node)

    def _app(self) -> App:
        if not self.nodes:
            raise self._without_nodes()
        return self.nodes[0].call.task._taskmq_app()

    def _without_nodes(self) -> ConfigError:
        moved = ": they were moved into another workflow. Build a new one for each use"
        return ConfigError(f"workflow {self.name!r} has no nodes{moved if self._names else ''}")


def _store(workflow: Workflow, app: App, connection: object | None) -> WorkflowRun:
    """Store the plan and then the jobs. In this order, a crash leaves only a harmless plan."""
    app._runtime.front_end.refresh_settings()
    id = app._runtime.new_id()
    calls, result = workflow.expand(id, app._runtime.new_id)
    places = {node: place for place, node in enumerate(workflow.nodes)}
    last = workflow.result_node()
    calls[places[last]] = without_final_copy(calls[places[last]], last, workflow.nodes)
    plan = Plan(
        id=id,
        name=workflow.name,
        created_at=app._runtime.clock.now(),
        result=result,
        size=len(calls),
        other_ends=tuple(other_ends(calls, result)),
        run_anyway=tuple(str(call.id) for call in calls if call.run_if != "succeeded"),
        nodes=tuple(
            PlannedNode(
                str(call.id),
                node.name,
                call.task.name,
                tuple(places[source] for source in node.sources()),
                call.kwargs["task"] if call.task.name == workflow_plans.MAP else "",
            )
            for node, call in zip(workflow.nodes, calls, strict=True)
        ),
    )
    if connection is None:
        connection = app._runtime.front_end.implicit_connection()
    if connection is not None and not app._runtime.is_eager:
        documents = workflow_plans.documents_of(plan)
        app.submit_many(calls, connection=WithDocuments(connection, documents))
        return WorkflowRun(app, plan)
    workflow_plans.save(app._runtime.job_store, plan)
    try:
        app.submit_many(calls)
    except BaseException:
        with suppress(TransportError):  # workers prune a plan that has no jobs
            workflow_plans.drop(app.transport, [id])
        raise
    return WorkflowRun(app, plan)


def _call(work: object, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Call[Any]:
    if isinstance(work, Task):
        return work.call(*args, **kwargs)
    if not isinstance(work, Call):
        raise ConfigError(
            f"a node is a task with its arguments, a call or a workflow, not {work!r}: "
            "flow.add(task, 1), flow.add(task.call(1)) or flow.add(workflow)"
        )
    if args or kwargs:
        raise ConfigError(
            f"arguments of {work.task.name!r} are given twice: put them into the call, or pass the "
            "task instead of a call"
        )
    return work
