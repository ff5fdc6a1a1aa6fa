"""Patches of a task's ``apply_async`` move to the method that its callers use natively."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.model import Example, Page, Site, Target
from taskmq_migrate.native.bodies import task_named
from taskmq_migrate.native.flows import call_with
from taskmq_migrate.native.mocks import is_only_counted
from taskmq_migrate.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

__all__ = ["RULE"]

METHOD = "apply_async"


class Mocks(PythonRule):
    id = "TMQ172"
    title = "patches of apply_async move to delay or submit"
    targets = frozenset({Target.NATIVE})
    words = ("elery", METHOD)
    page = Page(
        why="A native task has no apply_async. If all callers of a task use delay, or all use "
        "submit, the last step patches that method instead. A test that looks at the arguments of "
        "the mock is marked, because the native methods take them in another form.",
        risk="None for what is converted.",
        examples=(
            Example(
                "test_order.py",
                before='@patch("jobs.send.apply_async")\ndef test_order(sent):\n'
                "    order()\n    sent.assert_called_once()\n",
                after='@patch("jobs.send.delay")\ndef test_order(sent):\n'
                "    order()\n    sent.assert_called_once()\n",
                others={
                    "jobs.py": "from celery import shared_task\n\n\n@shared_task\n"
                    "def send(): ...\n\n\ndef order():\n    send.delay()\n",
                },
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        methods = file.facts.send_methods
        for node in file.nodes(cst.SimpleString) if methods else ():
            path, _, attribute = node.raw_value.rpartition(".")
            if attribute != METHOD:
                continue
            call = call_with(file, node)
            task = file.facts.canonical(path, file.path)
            if not path and call is not None:
                task = task_named(file, call.args[0].value) or ""
            if task in methods and call is not None and is_only_counted(file, call):
                text = methods[task].join(node.value.rsplit(METHOD, 1))
                yield file.convert_at(node, f"a patch of {methods[task]}", file.swap(node, text))
            elif method := methods.get(task) or _by_short_name(methods, path):
                yield file.mark_at(node, f"patch {method} instead, and adapt the mock's arguments")


def _by_short_name(methods: dict[str, str], path: str) -> str:
    """For a target that cannot be resolved, but ends in the name of a task."""
    end = f".{path.rpartition('.')[2]}"
    return next((method for task, method in methods.items() if task.endswith(end)), "")


RULE = Mocks()
