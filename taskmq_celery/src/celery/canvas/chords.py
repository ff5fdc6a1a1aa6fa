"""Chords: tasks that run in parallel, and a body that runs after all of them."""

from __future__ import annotations

from collections.abc import Mapping
from copy import deepcopy
from types import GeneratorType
from typing import TYPE_CHECKING, Any
from warnings import warn

from kombu.utils.functional import maybe_list

from celery.exceptions import CPendingDeprecationWarning
from celery.result import allow_join_result
from celery.utils.abstract import CallableSignature
from celery.utils.sequences import is_concrete, regen
from celery.utils.text import remove_repeating_from_task

from .applying import app_of, first_of, launch, with_header_as_parent
from .chains import _chain
from .countdowns import delays_bodies
from .groups import group
from .signatures import Signature, maybe_signature, signature

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("_chord", "_maybe_group", "chord")


@Signature.register_type(name="chord")
class _chord(Signature):  # noqa: N801  # Celery's name
    """Tasks that run in parallel (the header), and a body that gets the list of their results.

    >>> chord((add.s(i, i) for i in range(3)), tsum.s()).apply_async().get()
    6

    The arguments of a call go to the header. If a header task fails, the body does not run: its
    result is a `ChordError`, and its ``link_error`` is called.
    """

    __module__ = "celery.canvas"
    _is_lazy = False

    def __init__(
        self,
        header: Any,
        body: Any = None,
        task: str = "celery.chord",
        args: Any = None,
        kwargs: Any = None,
        app: Celery | None = None,
        **options: Any,
    ) -> None:
        super().__init__(
            task,
            tuple(args or ()),
            {
                "kwargs": dict(kwargs or {}),
                "header": _maybe_group(header, app),
                "body": maybe_signature(body, app=app),
            },
            options,
            subtask_type="chord",
            app=app,
        )

    @classmethod
    def from_dict(cls, d: Mapping[str, Any], app: Celery | None = None) -> Any:
        inner = d["kwargs"]
        header = inner.get("header") or []
        if isinstance(header, Mapping):
            header = maybe_signature(header, app=app)
        new_chord = cls.__new__(cls)
        _chord.__init__(
            new_chord,
            header if not isinstance(header, group) else list(header.tasks),
            inner.get("body"),
            args=d.get("args"),
            kwargs=inner.get("kwargs"),
            app=app,
            **d["options"],
        )
        if isinstance(header, group):
            new_chord.tasks = header
        new_chord["subtask_type"] = d.get("subtask_type") or "chord"
        new_chord["immutable"] = bool(d.get("immutable"))
        return new_chord

    @property
    def tasks(self) -> Any:
        """The signatures of the header: a list, or a group."""
        return self["kwargs"]["header"]

    @tasks.setter
    def tasks(self, value: Any) -> None:
        self["kwargs"]["header"] = value

    @property
    def body(self) -> Any:
        """The signature of the body."""
        return self["kwargs"].get("body")

    @body.setter
    def body(self, value: Any) -> None:
        self["kwargs"]["body"] = value

    @property
    def app(self) -> Celery:
        return self._get_app(self.body)

    def _get_app(self, body: Any = None) -> Celery:
        tasks = self.tasks.tasks if isinstance(self.tasks, group) else self.tasks
        return self._own_app(app_of(tasks), None if body is None else app_of([body]))

    def __call__(self, body: Any = None, **options: Any) -> Any:
        return self.apply_async((), {"body": body} if body else {}, **options)

    # -- applying ----------------------------------------------------------------------------

    def apply_async(  # type: ignore[override]  # Celery's signature
        self,
        args: Any = (),
        kwargs: Any = None,
        task_id: str | None = None,
        producer: Any = None,
        publisher: Any = None,
        connection: Any = None,
        router: Any = None,
        result_cls: Any = None,
        **options: Any,
    ) -> Any:
        """Start the header, and return the body's result, with the header's as its parent.

        Arguments apply to the header's tasks, options to the header and the body, and ``task_id``
        to the body. If the body has several tasks, the earlier ones are left out of the parents.
        """
        kwargs = dict(kwargs or {})
        body = maybe_signature(kwargs.pop("body", None), app=self._app) or self.body
        if body is None:
            raise TypeError("a chord without a body cannot be applied: chord(header)(body)")
        new_chord = self.clone()
        new_chord.body = body.clone()
        if self._get_app(body).conf.task_always_eager:
            for name in ("link", "link_error"):
                given = options.pop(name, None) or self["options"].get(name)
                _link_body(new_chord.body, name, maybe_list(given) or [])
            with allow_join_result():
                return new_chord.apply(
                    args, kwargs, body=new_chord.body, task_id=task_id, **options
                )
        if self.id and not isinstance(
            new_chord.tasks, group
        ):  # in a message, this is the header's id
            new_chord.tasks = group(new_chord.tasks, app=self._app, task_id=self.id)
        own = {name: value for name, value in new_chord["options"].items() if name != "task_id"}
        countdown = own.get("countdown") or options.get("countdown")
        if countdown and delays_bodies(self._get_app(body)):
            new_chord.body.set(countdown=countdown)
            options.pop("countdown", None)  # only the chord's own delays the header too
        return new_chord.run(
            new_chord.tasks,
            new_chord.body,
            args,
            app=self._get_app(body),
            task_id=task_id or self["options"].get("task_id"),
            kwargs=kwargs,
            **{**own, **options},
        )

    def run(
        self,
        header: Any,
        body: Any,
        partial_args: Any,
        app: Celery | None = None,
        interval: float | None = None,
        countdown: Any = None,
        max_retries: int | None = None,
        eager: bool = False,
        task_id: str | None = None,
        kwargs: Any = None,
        **options: Any,
    ) -> Any:
        """Like `apply_async`, but ignores ``task_always_eager``. ``interval`` and ``max_retries``
        are for ``celery.chord_unlock``."""
        if countdown is not None:
            options["countdown"] = countdown
        new_chord = _chord((), body, args=self["args"], kwargs=self["kwargs"]["kwargs"], app=app)
        new_chord["immutable"] = self["immutable"]
        new_chord["options"].update(interval=interval, max_retries=max_retries)
        new_chord.tasks = header  # not copied here: `launch` does that
        return with_header_as_parent(
            launch(new_chord, partial_args, kwargs, {**options, "task_id": task_id})
        )

    def apply(
        self,
        args: Any = (),
        kwargs: Any = None,
        propagate: bool = True,
        body: Any = None,
        *,
        task_id: str | None = None,
        **options: Any,
    ) -> Any:
        """Run the header and then the body eagerly, and return the body's result."""
        body = maybe_signature(body or self.body, app=self._app)
        header = self.tasks.clone() if isinstance(self.tasks, group) else group(self.tasks)
        given = () if self["immutable"] else (*(args or ()), *self["args"])
        done = header.apply(given, {**self["kwargs"]["kwargs"], **(kwargs or {})})
        return body.apply((done.get(propagate=propagate),), task_id=task_id)

    def freeze(
        self,
        _id: str | None = None,
        group_id: str | None = None,
        chord: Any = None,
        root_id: str | None = None,
        parent_id: str | None = None,
        group_index: int | None = None,
    ) -> Any:
        """Assign every task's id, and return the body's result."""
        if not isinstance(self.tasks, group):
            self.tasks = group(self.tasks, app=self._app)
            if self.id and self.body is not None and self.body["options"].get("task_id"):
                self.tasks.set(task_id=self.id)  # from a message, in which this is the header's id
        if self._is_lazy:
            self.tasks._freeze_lazily()
            if self.body is not None:
                root_id = root_id or self.body["options"].get("root_id")
        header = self.tasks.freeze(root_id=root_id, parent_id=parent_id)
        if self.body is None:
            return header
        self.body = maybe_signature(self.body, app=self._app)
        if (countdown := self["options"].get("countdown")) and delays_bodies(self.app):
            self.body.set(countdown=countdown)
        if self._is_lazy and self.body.subtask_type is None:  # it is being applied
            group_id = group_id or header.id  # a body finds its header's results by request.group
        result = self.body.freeze(
            self["options"].get("task_id") or _id,
            group_id,
            chord,
            root_id,
            group_index=group_index,
        )
        if result is None:
            return header
        first_of(result).parent = header
        return result

    _freeze = freeze

    def _freeze_lazily(self) -> None:
        self._is_lazy = True

    def _ids_in_use(self) -> list[str]:
        header = self.tasks.tasks if isinstance(self.tasks, group) else self.tasks
        return super()._ids_in_use() if is_concrete(header) else []

    # -- tasks -------------------------------------------------------------------------------

    def clone(self, args: Any = None, kwargs: Any = None, **opts: Any) -> Any:
        app = opts.pop("app", None)
        _, _, options = self._merge(None, None, opts)
        tasks = self.tasks
        if isinstance(tasks, group):
            tasks = tasks.clone()
        elif is_concrete(tasks):
            tasks = list(tasks)  # The new chord copies each.
        new_chord = type(self).from_dict(
            {
                "kwargs": {
                    "header": tasks,
                    "body": maybe_signature(self.body, clone=True),
                    "kwargs": {**self["kwargs"]["kwargs"], **(kwargs or {})},
                },
                "options": deepcopy(options),
                "subtask_type": self["subtask_type"],
                "immutable": self["immutable"],
                "args": self["args"],
            },
            app=app or self._app,
        )
        new_chord.tasks = tasks
        if args and not self["immutable"]:
            new_chord["args"] = (*args, *self["args"])
        return new_chord

    def __length_hint__(self) -> int:
        return _size_of(self.tasks)

    def link(self, callback: Any) -> Any:
        """Run ``callback`` after the body."""
        self.body.link(callback)
        return callback

    def link_error(self, errback: Any) -> Any:
        """Run ``errback`` if the body fails, or cannot run because the header failed.

        With ``task_allow_error_cb_on_chord_header``, it also runs for every failed header task.
        Chords nested in the header always get it for their bodies.
        """
        links_header = self.app.conf.task_allow_error_cb_on_chord_header
        if not links_header:
            warn(NOT_ON_HEADER, category=CPendingDeprecationWarning, stacklevel=2)
        for task in self.tasks.tasks if isinstance(self.tasks, group) else self.tasks:
            if links_header or isinstance(task, _chord):
                task.link_error(maybe_signature(errback, clone=True))
        if self.body:
            self.body.link_error(errback)
        return errback

    def set_immutable(self, immutable: bool) -> None:
        for task in self.tasks.tasks if isinstance(self.tasks, group) else self.tasks:
            task.set_immutable(immutable)

    def stamp(self, visitor: Any = None, append_stamps: bool = False, **headers: Any) -> Any:
        passed = headers
        if visitor is not None:
            visitor_headers = visitor.on_chord_header_start(self, **headers) or {}
            passed = self._stamp_headers(visitor_headers, append_stamps, **headers)
        self.stamp_links(visitor, append_stamps, **passed)
        for task in self.tasks.tasks if isinstance(self.tasks, group) else self.tasks:
            task.stamp(visitor, append_stamps, **passed)
        if visitor is not None:
            visitor.on_chord_header_end(self, **passed)
        if isinstance(self.body, Signature):
            if visitor is not None:
                visitor_headers = visitor.on_chord_body(self, **headers) or {}
                headers = self._stamp_headers(visitor_headers, append_stamps, **headers)
            self.body.stamp(visitor, append_stamps, **headers)
        return self

    def __or__(self, other: Any) -> Any:
        step = other
        if isinstance(other, group):
            other._peek()
            step = other._unrolled()
        # A one-task group is unwrapped and appended to the body, whatever its task is.
        if step is other and (
            isinstance(other, (group, _chain)) or not isinstance(other, Signature)
        ):
            return super().__or__(other)
        extended = self.clone()
        extended.body = extended.body | step
        return extended

    def __repr__(self) -> str:
        body = self.body
        if not body:
            return f"<chord without body: {self.tasks!r}>"
        if isinstance(body, _chain) and body.tasks:
            first, *rest = body.tasks
            remainder = _chain(rest, app=self._app)
            shown = f"%({first.reprcall(self.tasks)} | {remainder!r})"
            return remove_repeating_from_task(first["task"], shown)
        return "%" + remove_repeating_from_task(body["task"], body.reprcall(self.tasks))


chord = _chord

NOT_ON_HEADER = (
    "task_allow_error_cb_on_chord_header=False is pending deprecation in a future release of "
    "Celery.\nPlease test the new behavior by setting task_allow_error_cb_on_chord_header to True "
    "and report any concerns you might have in our issue tracker before we make a final decision "
    "regarding how errbacks should behave when used with chords."
)


def _maybe_group(tasks: Any, app: Celery | None) -> Any:
    """The tasks of a header that was given as a group, a single task or an iterable."""
    if isinstance(tasks, Mapping) and not isinstance(tasks, Signature):
        tasks = signature(tasks, app=app)
    if isinstance(tasks, (group, _chain)):
        return tasks.tasks
    if isinstance(tasks, CallableSignature):
        return [tasks]
    if not is_concrete(tasks):
        return tasks
    if isinstance(tasks, GeneratorType):
        return regen(_member_of(each, app) for each in tasks)
    return [_member_of(each, app) for each in tasks or ()]


def _member_of(each: Any, app: Celery | None) -> Any:
    """A new signature for a task or a signature."""
    if isinstance(each, Mapping):
        return maybe_signature(each, app=app, clone=True)
    return signature(each, app=app)


def _link_body(body: Any, name: str, callbacks: list[Any]) -> None:
    """Attach the links of a chord's call to its body."""
    for callback in callbacks:
        link = maybe_signature(callback, clone=True)
        if name == "link":
            body.link(link)
        elif isinstance(body, _chord):  # not to the nested chord's header
            body.append_to_list_option("link_error", link)
        else:
            body.link_error(link)


def _size_of(part: Any) -> int:
    """How many results the body of a chord gets from a part of its header."""
    if isinstance(part, group):
        part = part.tasks
    if isinstance(part, _chain):
        return _size_of(part.tasks[-1]) if part.tasks else 0
    if isinstance(part, _chord):
        return _size_of(part.body)
    if isinstance(part, (list, tuple)):
        return sum(_size_of(each) for each in part)
    return 1
