"""Settings by their old names, in the modules and classes that apps are configured from."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import libcst as cst

from taskmq_migrate.analysis.configstyle import Renames, django_style, renames
from taskmq_migrate.model import Example, Page, Safety, Site
from taskmq_migrate.parsing.names import dotted
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

DEAD = (
    "{0} has no effect: under a namespace, Celery before 5.7 ignores this name, and so does "
    "taskmq. Remove it, or rename it to {1} if it should apply"
)


class OldSettings(PythonRule):
    id = "TMQ030"
    title = "old setting names in configuration modules and classes are updated"
    words = ("CELERY", "BROKER_", "config_from_object", "DJANGO_SETTINGS_MODULE", "config_source")
    strict_words = True
    page = Page(
        why="Celery 4 renamed CELERYD_CONCURRENCY to worker_concurrency, or to "
        "CELERY_WORKER_CONCURRENCY with namespace='CELERY'. The rule searches the project "
        "for how settings are loaded: from a module, a class or Django's settings, with or "
        "without a namespace. Imports of a renamed setting are updated too.",
        risk="Modules that also hold other settings, and Django settings read without a "
        "namespace, need --unsafe, because code that looks them up by name at run time "
        "would break. Under a namespace Celery ignored the old names before 5.7, so they stay, "
        "unless the project comes from 5.7; then they need --unsafe. Removing an old "
        "name that is set beside the current one also needs --unsafe. Names in strings, such as "
        "environment variables, are not changed.",
        examples=(
            Example(
                "celeryconfig.py",
                before="BROKER_URL = 'redis://'\nCELERYD_CONCURRENCY = 4\n"
                "CELERY_RESULT_BACKEND = BROKER_URL\n",
                after="broker_url = 'redis://'\nworker_concurrency = 4\n"
                "result_backend = broker_url\n",
                others={
                    "app.py": "from celery import Celery\n\napp = Celery()\n"
                    "app.config_from_object('celeryconfig')\n"
                },
            ),
            Example(
                "shop/settings.py",
                before="CELERYD_CONCURRENCY = 4\nCELERY_RESULT_BACKEND = 'rpc://'\n",
                after="CELERY_WORKER_CONCURRENCY = 4\nCELERY_RESULT_BACKEND = 'rpc://'\n",
                others={
                    "shop/celery.py": "from celery import Celery\n\napp = Celery()\n"
                    "app.config_from_object('django.conf:settings', namespace='CELERY')\n",
                    "requirements.txt": "celery==5.7.0\n",
                },
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        # A converted app reads the old names too.
        return (replace(each, blocks=False) for each in self._sites(file))

    def _sites(self, file: PythonFile) -> Iterator[Site]:
        table = renames(file.facts)
        if table.names or table.doubled or table.dead:
            for name in file.nodes(cst.Name):
                yield from self._name(file, name, table)
            for attribute in file.nodes(cst.Attribute):
                yield from self._attribute(file, attribute, table)
            for statement in file.nodes(cst.ImportFrom):
                yield from self._import(file, statement, table)
        yield from self._namespace(file, table)

    def _name(self, file: PythonFile, node: cst.Name, table: Renames) -> Iterator[Site]:
        parent = file.parent(node)
        if isinstance(parent, cst.ImportAlias | cst.AsName):
            return
        if isinstance(parent, cst.Attribute) and parent.attr is node:
            return
        if isinstance(parent, cst.Arg) and parent.keyword is node:
            return
        full = self._full(file, node, table)
        if full in table.doubled and isinstance(parent, cst.AssignTarget | cst.AnnAssign):
            yield self._overridden(file, node, parent, table.doubled[full])
        if full in table.dead and isinstance(parent, cst.AssignTarget):
            yield file.report_at(node, DEAD.format(node.value, table.dead[full]))
        if full in table.names and self._follows_import(file, node):
            yield self._renamed(file, node, full, table)

    def _overridden(self, file: PythonFile, node: cst.Name, parent: cst.CSTNode, new: str) -> Site:
        """Remove a setting that its current name overrides, if nothing in this file reads it."""
        line = file.statement(node)
        alone = (
            isinstance(line, cst.SimpleStatementLine)
            and len(line.body) == 1
            and isinstance(file.parent(line), cst.Module)
            and (parent is line.body[0] or getattr(line.body[0], "targets", ()) == (parent,))
        )
        if not alone or sum(each.value == node.value for each in file.nodes(cst.Name)) > 1:
            return file.mark_at(node, f"{node.value} is set beside {new}: keep one")
        return file.convert_at(
            node,
            f"{node.value} is overridden by {new}, which is also set",
            file.replace(file.lines_of(line)),  # type: ignore[arg-type]  # a line of statements
            safety=Safety.UNSAFE,
        )

    def _full(self, file: PythonFile, node: cst.Name, table: Renames) -> str:
        """The full name of a setting that a plain name stands for."""
        for assignment in file.resolver.assignments(node):
            if assignment.scope.kind == "class":
                owner = assignment.scope.name
                return f"{file.resolver.module}.{owner}.{node.value}"
        return _defined(file, node)

    def _follows_import(self, file: PythonFile, node: cst.Name) -> bool:
        """Whether a name is renamed with its import. It is not if the import has an alias."""
        for assignment in file.resolver.assignments(node):
            statement = assignment.node
            if isinstance(statement, cst.ImportFrom) and not isinstance(
                statement.names, cst.ImportStar
            ):
                for alias in statement.names:
                    if alias.asname is not None and dotted(alias.asname.name) == node.value:
                        return False
        return True

    def _attribute(self, file: PythonFile, node: cst.Attribute, table: Renames) -> Iterator[Site]:
        full = _defined(file, node)
        if full in table.names:
            yield self._renamed(file, node.attr, full, table)

    def _import(
        self, file: PythonFile, statement: cst.ImportFrom, table: Renames
    ) -> Iterator[Site]:
        if isinstance(statement.names, cst.ImportStar):
            return
        module = file.resolver.imported_module(statement)
        for alias in statement.names:
            full = file.facts.defined_as(f"{module}.{dotted(alias.name)}", file.path)
            if full in table.names:
                yield self._renamed(file, alias.name, full, table)

    def _renamed(self, file: PythonFile, node: cst.CSTNode, full: str, table: Renames) -> Site:
        new = table.names[full]
        safety = Safety.UNSAFE if full in table.unsafe else None
        message = f"{full.rpartition('.')[2]} is {new} now"
        if full in table.ignored:
            message += "; taskmq applies it, while Celery before 5.7 ignored it here"
        return file.convert_at(node, message, file.swap(node, new), safety=safety)

    def _namespace(self, file: PythonFile, table: Renames) -> Iterator[Site]:
        """Django's settings that were read without a namespace get one, with their new names."""
        style = django_style(file.facts)
        if style is None or not style.adds_namespace or not table.unsafe:
            return
        for source in file.facts.configuration:
            if source.how != "django" or source.path != file.path:
                continue
            for call in file.nodes(cst.Call):
                line, _ = file.position(file.span(call).start)
                if line == source.line and call.args and "namespace" not in file.code(call):
                    end = file.span(call.args[-1].value).end
                    edit = file.insert(end, f', namespace="{style.namespace}"')
                    message = f"settings are read with namespace={style.namespace!r}"
                    yield file.convert_at(call, message, edit, safety=Safety.UNSAFE)


def _defined(file: PythonFile, node: cst.CSTNode) -> str:
    """Where the value of a name is set; aliases are names of their own."""
    names = {file.facts.defined_as(each, file.path) for each in file.resolver.raw(node)}
    return names.pop() if len(names) == 1 else ""


RULE = OldSettings()
