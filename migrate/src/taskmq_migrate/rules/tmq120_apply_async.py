"""``task.apply_async(…)``: a job with options."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import libcst as cst

from taskmq_migrate.edits.arguments import (
    Arguments,
    Parts,
    comma_separated,
    dict_items,
    spread,
    spread_keywords,
)
from taskmq_migrate.model import Example, Page, Site, Span, Stage
from taskmq_migrate.native.bodies import task_named
from taskmq_migrate.native.canvas import is_signature
from taskmq_migrate.native.flows import needs_only_id
from taskmq_migrate.native.options import OF_SUBMIT, has_unknown_instant, options_of, refused_option
from taskmq_migrate.native.wrapping import rewritten_call
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule
from taskmq_migrate.text.kinds import is_test_file

TAKEN = OF_SUBMIT | {"key", "connection"}
"""The keywords that ``submit`` does not pass to the task."""
SHORTER = frozenset({"countdown", "eta", "expires", "headers", "queue"})
"""The options that ``submit`` takes with the same value."""
SENDS = ("apply_async", "apply_async_on_commit", "send_task")
TASKS = "from celery import shared_task\n\n\n@shared_task\ndef send(to, copy=False): ...\n"


class ApplyAsync(PythonRule):
    id = "TMQ120"
    title = "apply_async(...) becomes submit(...)"
    native_stage = Stage.CALL
    words = ("elery", "taskmq", "apply_async")
    page = Page(
        why="submit takes the task's arguments and the job's options as keywords. A call stays "
        "if its native form is longer, if a test mocks it, if its result is used for more than "
        "the id, or if an argument cannot be read: a converted app has apply_async too.",
        risk="None. An option that has no counterpart is marked.",
        examples=(
            Example(
                "views.py",
                before="from shop.tasks import send\n\n"
                'send.apply_async(("a@b.org",), {"copy": True}, countdown=60, queue="mail")\n'
                'send.apply_async(["a@b.org"], time_limit=30)\n'
                "send.apply_async(args, **options)\n",
                after="from shop.tasks import send\n\n"
                'send.submit("a@b.org", copy=True, eta=60, queue="mail")\n'
                'send.apply_async(["a@b.org"], time_limit=30)\n'
                "send.apply_async(args, **options)\n",
                others={"shop/tasks.py": TASKS},
            ),
            Example(
                "links.py",
                before="from shop.tasks import send\n\nsend.apply_async((1,), link=send.s())\n",
                after="from taskmq.workflow import chain\n\nfrom shop.tasks import send\n\n"
                "chain(send.call(1), send.partial()).submit()\n",
                others={"shop/tasks.py": TASKS},
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for call in file.nodes(cst.Call):
            method = call.func
            if not isinstance(method, cst.Attribute) or method.attr.value not in SENDS:
                continue
            task = task_named(file, method.value)
            try:
                yield _native(file, call, method, task)
            except Unclear:
                if advice := refused_option(call):
                    yield replace(file.mark_at(call, advice), stage=Stage.APP)


def _native(file: PythonFile, call: cst.Call, method: cst.Attribute, task: str | None) -> Site:
    """Raises `Unclear` unless the native call certainly does the same."""
    given = Arguments.of(call).named("args", "kwargs", "task_id")
    if task is None or given is None or method.attr.value != "apply_async":
        raise Unclear("not a plain call of a known task")
    link = _next_step(file, call, given.get("link"))
    if link:
        del given["link"]
    elif is_test_file(file.path) or file.facts.is_mocked(task, "apply_async"):
        raise Unclear("a test may depend on this form")
    args, kwargs = given.pop("args", None), given.pop("kwargs", None)
    is_written = isinstance(args, cst.Tuple | cst.List | None) and (
        kwargs is None or dict_items(kwargs) is not None
    )
    if not (is_written or link) or has_unknown_instant(file, given):
        raise Unclear("an argument is only known at run time")
    if not needs_only_id(file, call):
        raise Unclear("the result is used")
    keywords, names = spread_keywords(file, kwargs)
    options = options_of(file, given)
    owner = file.span(method.value)
    arguments = [*spread(file, args), *keywords]
    chosen: list[Parts] = [(f"{name}=", *value) for name, value in options.items()]
    after = (".options(", *comma_separated(chosen), ")") if chosen else ()
    if link:
        chain, imports = file.import_as("taskmq.workflow.chain", call)
        work = (owner, ".call(", *comma_separated(arguments), ")", *after)
        parts = rewritten_call(file, call, (chain,), [work, link], (".submit()",))
        site = file.convert_at(
            call, "a chain", file.replace(file.span(call), *parts), imports=imports
        )
        return replace(site, stage=Stage.APP, task=task)
    if not SHORTER.issuperset(given) or names is None or not TAKEN.isdisjoint(names):
        raise Unclear("the native form is longer")
    parts = rewritten_call(file, call, (owner, ".submit"), [*arguments, *chosen])
    site = file.convert_at(call, "a native call", file.replace(file.span(call), *parts))
    return replace(site, task=task)


def _next_step(file: PythonFile, call: cst.Call, link: cst.BaseExpression | None) -> Parts:
    """``link=task.s(…)`` as a step of a chain. Empty if the call's handle is used, because that of
    a chain is its last step's."""
    if not isinstance(link, cst.Call) or not is_signature(file, link):
        return ()
    method = cst.ensure_type(link.func, cst.Attribute)
    name = {"s": ".partial", "si": ".call"}.get(method.attr.value)
    if name is None or not isinstance(file.parent(call), cst.Expr):
        return ()
    return (file.whole(method.value), name, Span(file.span(method).end, file.span(link).end))


RULE = ApplyAsync()
