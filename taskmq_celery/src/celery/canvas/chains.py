"""Tasks that run one after the other."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from copy import deepcopy
from typing import TYPE_CHECKING, Any

from kombu.utils.functional import maybe_list

from celery.utils.functional import is_list
from celery.utils.text import remove_repeating_from_task
from taskmq.base.celery.releases import Choice, follows_5_6

from .applying import app_of, apply_steps, first_of, launch, with_header_as_parent
from .signatures import Signature, maybe_signature

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("_chain", "_fold_chain", "_merge_chain_step", "chain")

DROPPED_OPTIONS = ("link", "link_error", "task_id")
"""The options of a chain that are dropped when its tasks join another chain."""


@Signature.register_type(name="chain")
class _chain(Signature):  # noqa: N801  # Celery's name
    """Tasks that run one after the other, each with the result of the one before.

    This class keeps its steps as given; `chain` combines them as ``|`` does.
    """

    _task_name = "celery.chain"
    __module__ = "celery.canvas"

    def __init__(self, *tasks: Any, app: Celery | None = None, **options: Any) -> None:
        steps = tasks[0] if len(tasks) == 1 and is_list(tasks[0]) else tasks
        super().__init__(
            self._task_name,
            (),
            {"tasks": steps if isinstance(steps, (list, tuple)) else list(steps)},
            options,
            subtask_type="chain",
            app=app,
        )

    @classmethod
    def from_dict(cls, d: Mapping[str, Any], app: Celery | None = None) -> Any:
        steps = [maybe_signature(each, app=app) for each in d["kwargs"]["tasks"]]
        new_chain = cls.__new__(cls)
        _chain.__init__(new_chain, steps, app=app, **d["options"])
        new_chain["subtask_type"] = d.get("subtask_type") or "chain"
        new_chain["immutable"] = bool(d.get("immutable"))
        new_chain["args"] = tuple(d.get("args") or ())
        return new_chain

    @property
    def tasks(self) -> Any:
        """The signatures, in order."""
        return self["kwargs"]["tasks"]

    @tasks.setter
    def tasks(self, value: Any) -> None:
        self["kwargs"]["tasks"] = value

    @property
    def app(self) -> Celery:
        return self._own_app(app_of(self.tasks))

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        if self.tasks:
            return self.apply_async(args, kwargs)
        return None

    # -- applying ----------------------------------------------------------------------------

    def apply_async(  # type: ignore[override]  # route_name is passed in options
        self, args: Any = None, kwargs: Any = None, **options: Any
    ) -> Any:
        """Start the chain, and return its last task's result, with the earlier ones as parents.

        Arguments and most options apply to the first task, ``task_id`` and ``link`` to the last,
        and ``link_error`` to all.
        """
        if not self._steps():
            return self.freeze(options.get("task_id"))
        if self.app.conf.task_always_eager:
            return self.apply(args, kwargs, **options)
        return self.run(args, kwargs, **options)

    def run(  # Celery's signature
        self,
        args: Any = None,
        kwargs: Any = None,
        group_id: str | None = None,
        chord: Any = None,
        task_id: str | None = None,
        link: Any = None,
        link_error: Any = None,
        publisher: Any = None,
        producer: Any = None,
        root_id: str | None = None,
        parent_id: str | None = None,
        app: Celery | None = None,
        group_index: int | None = None,
        **options: Any,
    ) -> Any:
        """Like `apply_async`, but ignores ``task_always_eager``."""
        given = {
            "group_id": group_id,
            "chord": chord,
            "task_id": task_id,
            "link": link,
            "link_error": link_error,
            "publisher": publisher,
            "producer": producer,
            "root_id": root_id,
            "parent_id": parent_id,
            "app": app,
            "group_index": group_index,
        }
        options.update((name, value) for name, value in given.items() if value is not None)
        only = self._only_chord()
        body = None if only is None else only.body
        nested = body._only_chord() if isinstance(body, _chain) else body
        result = launch(self._without_links(options), args, kwargs, options)
        return with_header_as_parent(result) if isinstance(nested, self.TYPES["chord"]) else result

    def _only_chord(self) -> Any:
        """The chain's only step, if that is a chord."""
        steps = self._steps()
        is_single = len(steps) == 1 and isinstance(steps[0], self.TYPES["chord"])
        return steps[0] if is_single else None

    def _without_links(self, options: Mapping[str, Any]) -> _chain:
        """This chain without the links that the call's ``options`` override."""
        replaced = [name for name in ("link", "link_error") if name in options]
        if not any(self["options"].get(name) for name in replaced):
            return self
        new_chain: _chain = self.clone()
        for name in replaced:
            new_chain["options"].pop(name, None)
        return new_chain

    def apply(self, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        """Run the tasks eagerly, and return the last `EagerResult`.

        An exception from an earlier task is raised.
        """
        steps, end = self._steps_and_end()
        result = apply_steps(self, steps, args, kwargs, options)
        return _after(result, end) if steps and end is not None else result

    def freeze(
        self,
        _id: str | None = None,
        group_id: str | None = None,
        chord: Any = None,
        root_id: str | None = None,
        parent_id: str | None = None,
        group_index: int | None = None,
    ) -> Any:
        """Assign every task's id, and return the last task's result."""
        steps, end = self._steps_and_end()
        if not steps:
            return self._freeze_empty(_id)
        self.tasks = steps = self._deduplicated(steps)
        result = None
        for number, step in enumerate(steps, 1):
            if number == len(steps):
                wanted = self["options"].get("task_id") or _id
                frozen = step.freeze(
                    wanted, group_id, chord, root_id, parent_id, group_index=group_index
                )
            else:
                frozen = step.freeze(root_id=root_id)
            first_of(frozen).parent = result
            result = frozen
        if result is not None:
            self["options"].setdefault("task_id", result.id)
        if end is None:
            return result
        self.tasks = [*steps, end]
        return _after(result, end)

    _freeze = freeze

    def _freeze_empty(self, _id: str | None) -> Any:
        """The result of the first empty group in a chain that has no tasks."""
        for each in self.tasks:
            empty = maybe_signature(each, self._app).freeze(_id)
            if empty is not None:
                return empty
        return None

    @staticmethod
    def _deduplicated(steps: list[Any]) -> list[Any]:
        """Clone any signature that occurs twice, so that each occurrence is a separate task."""
        seen: set[int] = set()
        distinct = []
        for step in steps:
            distinct.append(step.clone() if id(step) in seen else step)
            seen.add(id(step))
        return distinct

    # -- tasks -------------------------------------------------------------------------------

    def _steps(self) -> list[Any]:
        """The flattened steps, with nested chains and one-task groups unwrapped."""
        return self._steps_and_end()[0]

    def _steps_and_end(self) -> tuple[list[Any], Any]:
        """The steps, and the empty group that gives the chain its result, if there is one.

        An empty group is dropped, or else becomes the header of the step after it.
        """
        steps: list[Any] = []
        empty = None
        for each in self.tasks:
            for step in _flatten(maybe_signature(each, self._app)):
                if _is_empty_group(step):
                    empty = step if self._keeps_empty_groups() else None
                else:
                    steps.append(step if empty is None else self.TYPES["chord"]([], step))
                    empty = None
        return steps, empty

    def _keeps_empty_groups(self) -> bool:
        return follows_5_6(lambda: self.app.conf, Choice.EMPTY_GROUPS)

    def unchain_tasks(self) -> list[Any]:
        """Copies of the tasks, with the chain's links attached to them."""
        return with_links([each.clone() for each in self.tasks], self["options"])

    def clone(self, args: Any = None, kwargs: Any = None, **opts: Any) -> Any:
        app = opts.pop("app", None)
        _, _, options = self._merge(None, None, opts)
        new_chain = type(self).from_dict(
            {
                "kwargs": {"tasks": [maybe_signature(each, clone=True) for each in self.tasks]},
                "options": deepcopy(options),
                "subtask_type": self["subtask_type"],
                "immutable": self["immutable"],
                "args": self["args"],
            },
            app=app or self._app,
        )
        if not self["immutable"]:
            new_chain["args"] = (*(args or ()), *self["args"])
            if kwargs and new_chain.tasks:
                new_chain.tasks[0] = new_chain.tasks[0].clone(kwargs=kwargs)
        return new_chain

    def flatten_links(self) -> list[Any]:
        links = maybe_list(self["options"].get("link")) or []
        return [self, *(found for link in links for found in link.flatten_links())]

    def stamp(self, visitor: Any = None, append_stamps: bool = False, **headers: Any) -> Any:
        visitor_headers = None if visitor is None else visitor.on_chain_start(self, **headers) or {}
        headers = self._stamp_headers(visitor_headers, append_stamps, **headers)
        self.stamp_links(visitor, append_stamps, **headers)
        for step in self.tasks:
            step.stamp(visitor, append_stamps, **headers)
        if visitor is not None:
            visitor.on_chain_end(self, **headers)
        return self

    # -- chaining ----------------------------------------------------------------------------

    def __or__(self, other: Any) -> Any:
        if not isinstance(other, Signature):
            return NotImplemented
        if isinstance(other, _chain):
            return _fold_chain(other.unchain_tasks(), self)
        if _merges_with_last(self.tasks[-1:], other):
            copy = self.clone()
            merged = self._with_steps(_merge_chain_step(copy.tasks, other, self._app))
            given = {name: copy["options"].get(name) for name in ("link", "link_error")}
            merged["options"].update({name: value for name, value in given.items() if value})
            return merged
        if isinstance(other, self.TYPES["group"]):
            other._peek()
            if other._is_empty() and not self._keeps_empty_groups():
                return self
            single = other._unrolled()
            if not isinstance(single, self.TYPES["group"]):
                return self | single
            other = single  # unwrap a group whose only task is a group
            if not self.tasks:
                return other
        return self._with_steps(_merge_chain_step(self.unchain_tasks(), other, self._app))

    def _with_steps(self, steps: list[Any]) -> Any:
        new_chain = type(self).from_dict(
            {"kwargs": {"tasks": steps}, "options": {}, "subtask_type": self["subtask_type"]},
            app=self._app,
        )
        kept = {k: v for k, v in self["options"].items() if k not in DROPPED_OPTIONS}
        new_chain["options"].update(kept)
        new_chain["args"] = self["args"]
        return new_chain

    def __repr__(self) -> str:
        if not self.tasks:
            return f"<{type(self).__name__}@{id(self):#x}: empty>"
        return remove_repeating_from_task(self.tasks[0]["task"], " | ".join(map(repr, self.tasks)))


class chain(_chain):  # noqa: N801  # Celery's name
    """Tasks that run one after the other, each with the result of the one before.

    >>> chain(add.s(2, 2), mul.s(8)).apply_async().get()
    32

    The same as ``add.s(2, 2) | mul.s(8)``. A group followed by a task becomes a chord. If a task
    fails, the later ones never run, and get its error as their result.
    """

    __module__ = "celery.canvas"

    def __new__(cls, *tasks: Any, **kwargs: Any) -> Any:
        if kwargs or not tasks or (len(tasks) == 1 and not _is_many(tasks[0])):
            return super().__new__(cls)
        new_chain = _fold_chain(tasks[0] if len(tasks) == 1 else tasks)
        if cls is not chain and type(new_chain) is _chain:
            instance = super().__new__(cls)
            instance.__init__(new_chain.tasks)  # type: ignore[misc]  # __new__ returns a _chain
            return instance
        return new_chain


def _fold_chain(steps: Any, combined: Any = None) -> Any:
    """Combine signatures as ``|`` does, in linear time."""
    is_owned = combined is None
    combined = _chain([]) if is_owned else combined
    for each in steps:
        step = maybe_signature(each)
        if is_owned and isinstance(combined, _chain) and _may_follow(combined.tasks, step):
            if combined.tasks:
                combined.tasks[-1] = combined.tasks[-1].clone()
            combined.tasks.append(step)  # not cloned, so that the caller can still link to it
        else:
            combined = combined | step
            is_owned = isinstance(combined, _chain) and combined is not step
    return combined


def _merge_chain_step(steps: list[Any], step: Any, app: Celery | None = None) -> Any:
    """Append a step. It joins the body of a trailing chord, or turns a trailing group into a chord.
    Returns ``NotImplemented`` if it is not a signature."""
    kinds = Signature.TYPES
    if not isinstance(step, Signature):
        return NotImplemented
    last = steps[-1] if steps else None
    if isinstance(last, kinds["chord"]) and not isinstance(step, kinds["chord"]):
        last.body = last.body | step
        return steps
    if isinstance(last, kinds["group"]) and not isinstance(step, kinds["group"]):
        return _with_chord(steps, step, app)
    return [*steps, step]


def _merges_with_last(last: list[Any], step: Any) -> bool:
    """Whether a step merges into the preceding group or chord. The chain's links then apply to the
    merged step."""
    kinds = Signature.TYPES
    if not last or isinstance(step, kinds["group"]):
        return False
    if isinstance(last[0], kinds["chord"]):
        return not isinstance(step, kinds["chord"])
    return isinstance(last[0], kinds["group"])


def _may_follow(steps: list[Any], step: Any) -> bool:
    """Whether a step can simply be appended, without forming a chord."""
    return _is_plain(step) and (not steps or _is_plain(steps[-1]))


def _is_plain(step: Any) -> bool:
    """Whether this is the signature of a single task."""
    kinds = Signature.TYPES
    return isinstance(step, Signature) and not isinstance(
        step, (_chain, kinds["group"], kinds["chord"])
    )


def _with_chord(steps: list[Any], body: Any, app: Celery | None) -> list[Any]:
    """Turn the last step, a group, into a chord's header. After another chord, it joins that
    chord's body."""
    *rest, header = steps
    new_chain = Signature.TYPES["chord"](header, body, app=app)
    if rest and isinstance(rest[-1], Signature.TYPES["chord"]):
        rest[-1].body = rest[-1].body | new_chain
        return rest
    return [*rest, new_chain]


def _is_many(tasks: Any) -> bool:
    return not isinstance(tasks, Mapping) and is_list(tasks)


def _flatten(step: Any) -> Iterator[Any]:
    if isinstance(step, _chain):
        if step["args"] or any(step["options"].get(name) for name in ("link", "link_error")):
            inner, end = step._steps_and_end()
            yield from with_links([each.clone() for each in inner], step["options"], step["args"])
            yield from () if end is None else [end]
        else:
            yield from (found for each in step.tasks for found in _flatten(maybe_signature(each)))
    elif isinstance(step, Signature.TYPES["group"]):
        single = step._unrolled()
        if single is not step:
            yield from _flatten(single)
        else:
            yield step
    else:
        yield step


def _is_empty_group(step: Any) -> bool:
    return isinstance(step, Signature.TYPES["group"]) and not step.tasks


def _after(result: Any, empty_group: Any) -> Any:
    """The result of an empty group that ends a chain."""
    end = empty_group.freeze()
    end.parent = result
    return end


def with_links(steps: list[Any], options: Mapping[str, Any], args: Any = ()) -> list[Any]:
    """Attach a chain's links and arguments to its tasks."""
    links = maybe_list(options.get("link")) or ()
    errbacks = maybe_list(options.get("link_error")) or ()
    if steps and args:
        steps[0] = steps[0].clone(args)
    for link in links if steps else ():
        steps[-1].link(link)
    for errback in errbacks:
        for step in steps:
            step.link_error(maybe_signature(errback, clone=True))
    return steps
