"""A Sphinx extension for tasks: add ``"celery.contrib.sphinx"`` to ``extensions`` in ``conf.py``.

Tasks appear in ``automodule``, and ``.. autotask::`` documents a single one. The
``celery_task_prefix`` setting, by default ``"(task)"``, is shown before their names.
"""

from __future__ import annotations

from typing import Any

from docutils import nodes
from sphinx.domains.python import PyFunction
from sphinx.ext.autodoc import FunctionDocumenter

from celery.app.task import BaseTask
from taskmq.base.introspection.signatures import signature_of

__all__ = ("TaskDirective", "TaskDocumenter", "setup")


class TaskDocumenter(FunctionDocumenter):  # type: ignore[misc]  # sphinx is optional
    """Documents the function of a task."""

    objtype = "task"
    member_order = 11

    @classmethod
    def can_document_member(cls, member: Any, membername: str, isattr: bool, parent: Any) -> bool:
        return isinstance(member, BaseTask) and bool(getattr(member, "__wrapped__", None))

    def format_args(self, **kwargs: Any) -> str:
        wrapped = getattr(self.object, "__wrapped__", None)
        if wrapped is None:
            return ""
        parsed = signature_of(wrapped)
        parameters = [parameter for name, parameter in parsed.parameters.items() if name != "self"]
        return str(parsed.replace(parameters=parameters))

    def document_members(self, all_members: bool = False) -> None:
        """Skip the members, which all come from the task class."""

    def check_module(self) -> bool:
        """Whether it belongs to the module that is being documented."""
        wrapped = getattr(self.object, "__wrapped__", None)
        if wrapped is not None and wrapped.__module__ == self.modname:
            return True
        return bool(super().check_module())


class TaskDirective(PyFunction):  # type: ignore[misc]  # sphinx is optional
    """``.. autotask::``"""

    def get_signature_prefix(self, sig: str) -> list[Any]:
        return [nodes.Text(self.env.config.celery_task_prefix), nodes.Text(" ")]


def autodoc_skip_member_handler(
    app: Any, what: str, name: str, obj: Any, skip: bool, options: Any
) -> bool | None:
    """Include tasks, which Sphinx would skip as undocumented instances."""
    if isinstance(obj, BaseTask) and getattr(obj, "__wrapped__", None):
        return False
    return None


def setup(app: Any) -> dict[str, Any]:
    """Called by sphinx."""
    app.setup_extension("sphinx.ext.autodoc")
    app.add_autodocumenter(TaskDocumenter)
    app.add_directive_to_domain("py", "task", TaskDirective)
    app.add_config_value("celery_task_prefix", "(task)", "env")
    app.connect("autodoc-skip-member", autodoc_skip_member_handler)
    return {"parallel_read_safe": True}
