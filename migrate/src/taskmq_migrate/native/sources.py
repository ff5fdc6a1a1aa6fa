"""Read the settings that an app loads from Django, Flask, a module or a class."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

import libcst as cst

from taskmq_migrate.configstyle import is_django_settings, renames
from taskmq_migrate.facts import Facts, ModuleFacts, SettingFact
from taskmq_migrate.model import NewImport
from taskmq_migrate.names import dotted, literal_text
from taskmq_migrate.problems import Unclear
from taskmq_migrate.pythonfile import PythonFile
from taskmq_migrate.settingfacts import CONF, HIDDEN, OTHER, is_setting, key_of
from taskmq_migrate.settingnames import OLD_TO_NEW

from .settings import DEFAULT, Setting

__all__ = ["DJANGO", "Loaded", "all_values", "is_flask_config", "load"]

DJANGO = "django.conf.settings"
UNREADABLE = (
    "the settings are loaded from an object that cannot be read here; load a module of this "
    "project by its name, or set them with app.conf.update(name=value)"
)


@dataclass
class Loaded:
    """The settings of one source by their current names, and the imports that their code needs."""

    settings: dict[str, Setting] = field(default_factory=dict)
    imports: tuple[NewImport, ...] = ()
    django: str = ""
    """The name of Django's settings in this file, if they are the source."""

    def add(self, name: str, code: str, value: str) -> None:
        known = self.settings.get(name)
        self.settings[name] = Setting(code, (*(known.values if known else ()), value))


def is_flask_config(node: cst.BaseExpression) -> bool:
    """Whether an expression is ``app.config`` or ``app.config["CELERY"]``."""
    holder = node.value if isinstance(node, cst.Subscript) else node
    return isinstance(holder, cst.Attribute) and holder.attr.value == "config"


def load(file: PythonFile, source: cst.BaseExpression, namespace: str) -> Loaded:
    """The settings behind the argument of ``config_from_object``. Raises `Unclear`."""
    facts, text = file.facts, literal_text(source)
    prefix = f"{namespace}_" if namespace else ""
    if (text or "").replace(":", ".") == DJANGO or file.is_(source, DJANGO):
        return _django(file, source, prefix)
    names = [text.replace(":", ".")] if text else sorted(file.resolver.raw(source))
    reference = names[0] if len(names) == 1 else ""
    module = facts.module(reference, file.path)
    if module is None and is_flask_config(source):
        return _flask(file, source, prefix)
    found = list(_of_module(facts, module) if module else _of_class(facts, reference, file.path))
    owner, imports = dotted(source), tuple[NewImport, ...]()
    if text and "." in reference:
        owner, imports = file.import_as(reference, source)
    elif text:
        owner = f"{text}_module" if text in file.global_scope else text
        imports = (NewImport(text, alias="" if owner == text else owner),)
    loaded = Loaded(imports=imports)
    always = {key for key, fact in found if fact.always}
    for key, fact in found:
        name = _name(key, prefix)
        if name is not None:
            code = f"{owner}.{key}" if key in always else f'getattr({owner}, "{key}", {DEFAULT})'
            loaded.add(name, code, fact.code)
    return loaded


def all_values(facts: Facts, name: str) -> list[str]:
    """The source of every value that any file gives to a setting, under any spelling."""
    return [
        fact.code
        for module in facts.modules.values()
        for fact in module.settings
        if name in (_name(fact.name, ""), _name(fact.name, "CELERY_"))
    ]


def _name(key: str, prefix: str) -> str | None:
    """The current name of the setting that Celery reads from ``key``, if it reads one."""
    if key in OLD_TO_NEW and (not prefix or key.startswith(("CELERY", "BROKER_"))):
        return OLD_TO_NEW[key]
    if prefix:
        return key.removeprefix(prefix).lower() if key.startswith(prefix) else None
    return key if is_setting(key) else None


def _current(facts: Facts, module: ModuleFacts, owner: str) -> Iterator[tuple[str, SettingFact]]:
    """The settings of a module or class, with the names that they have after TMQ030."""
    renamed = renames(facts)
    for fact in module.settings:
        full = ".".join(filter(None, (module.module, owner, fact.name)))
        if fact.owner == owner and full not in renamed.doubled:
            yield renamed.names.get(full, fact.name), fact


def _django(file: PythonFile, source: cst.BaseExpression, prefix: str) -> Loaded:
    if not prefix:
        raise Unclear('load the settings with namespace="CELERY" first; see TMQ030')
    facts = file.facts
    owner, imports = (dotted(source), ()) if dotted(source) else file.import_as(DJANGO, source)
    modules = [each for each in facts.modules.values() if is_django_settings(facts, each)]
    if not modules:
        raise Unclear("Django's settings are not among the files; run on the whole project")
    found = [
        each
        for module in modules
        for holder in ("", *module.classes)
        for each in _current(facts, module, holder)
    ]
    found += [(fact.name, fact) for fact in _owned(facts.modules.values(), OTHER)]
    loaded = Loaded(imports=imports, django=owner)
    for key, fact in found:
        name = _name(key, prefix)
        if name is not None and (fact.owner != OTHER or is_setting(name)):
            key = f"{prefix}{name}".upper()
            loaded.add(name, f'getattr({owner}, "{key}", {DEFAULT})', fact.code)
    return loaded


def _flask(file: PythonFile, source: cst.BaseExpression, prefix: str) -> Loaded:
    modules = file.facts.modules.values()
    if isinstance(source, cst.Subscript):
        found = _owned(modules, f"[{key_of(source)}]")
        if not found or any(each.name == HIDDEN for each in found):
            raise Unclear(f"write the settings in {file.code(source)} as one dict literal")
    else:
        found = [
            fact
            for module in modules
            for fact in module.settings
            if fact.name.isupper() and fact.owner != CONF
        ]
    loaded = Loaded()
    for fact in found:
        name = _name(fact.name, prefix)
        if name is not None:
            loaded.add(name, f'{file.code(source)}.get("{fact.name}", {DEFAULT})', fact.code)
    return loaded


def _owned(modules: Iterable[ModuleFacts], owner: str) -> list[SettingFact]:
    return [fact for module in modules for fact in module.settings if fact.owner == owner]


def _of_module(
    facts: Facts, module: ModuleFacts, seen: tuple[str, ...] = ()
) -> Iterator[tuple[str, SettingFact]]:
    if any(is_setting(each) or each in OLD_TO_NEW for each in module.bindings):
        raise Unclear(f"{module.path} imports a setting by name; assign it there instead")
    for star in module.stars:
        other = facts.module(star, module.path)
        if other is None:
            raise Unclear(f"{module.path} imports settings from {star}, which cannot be read here")
        if other.path not in seen:
            yield from _of_module(facts, other, (*seen, module.path))
    yield from _current(facts, module, "")


def _of_class(facts: Facts, name: str, near: str) -> Iterator[tuple[str, SettingFact]]:
    owner, _, last = facts.canonical(name, near).rpartition(".")
    module = facts.module(owner, near) if owner else None
    if module is None or last not in module.classes:
        raise Unclear(UNREADABLE)
    if any(is_setting(each) for each in module.methods.get(last, ())):
        raise Unclear(f"{last} computes a setting in a method; make it a class attribute")
    for base in module.classes[last]:
        if base not in ("builtins.object", f"{module.module}.{last}"):
            yield from _of_class(facts, base, module.path)
    yield from _current(facts, module, last)
