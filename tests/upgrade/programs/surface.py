"""Print the public names, their parameters and the command-line flags of the importable taskmq."""

import argparse
import importlib
import inspect
import pkgutil

import taskmq
from taskmq.cli.parser import build_parser

MODULES = "errors events hooks records schedule scheduler testing transport worker workflow"
ADDED_LATER = "injection middleware otel outbox payloads streams web"


def parameters(name, value):
    try:
        found = inspect.signature(value).parameters.values()
    except (NameError, TypeError, ValueError):
        return
    for position, each in enumerate(found):
        if each.kind is each.KEYWORD_ONLY:
            yield f"{name}({each.name}=)"
        elif each.kind is each.POSITIONAL_OR_KEYWORD:
            yield f"{name}({position}: {each.name})"


def names(module):
    for export in module.__all__:
        name, value = f"{module.__name__}.{export}", getattr(module, export)
        yield name
        yield from parameters(name, value)
        for member in dir(value) if inspect.isclass(value) else ():
            if not member.startswith("_"):
                yield f"{name}.{member}"
                yield from parameters(f"{name}.{member}", getattr(value, member))


def flags(parser):
    for action in parser._actions:
        yield from (f"{parser.prog} {flag}" for flag in action.option_strings)
        if isinstance(action, argparse._SubParsersAction):
            for command in action.choices.values():
                yield from flags(command)


present = {each.name for each in pkgutil.iter_modules(taskmq.__path__)}
public = [*MODULES.split(), *(present & set(ADDED_LATER.split()))]
for module in ("taskmq", *(f"taskmq.{name}" for name in public)):
    print(*names(importlib.import_module(module)), sep="\n")
print(*flags(build_parser()), sep="\n")
