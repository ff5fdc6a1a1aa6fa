"""The random canvases of `make differential`, as source code."""

import json
import re

from tests.differential.canvases import CHUNK
from tests.differential.generating import generated
from tests.differential.reading import within

from .scenario import Scenario, indented, module

STEPS = ("keep", "tag", "nothing", "note", "fail", "flaky", "again", "stubborn")
IMPORTS = (
    *(f"from celery import {name}" for name in ("chain", "chord", "group")),
    "from probe import settle",
    "from probe import shown",
    *(f"from steps import {name}" for name in STEPS),
)
KEYS = ("is", "of", "tag", "body", "items", "lazy", "given", "kwargs", "links", "errbacks")
MOST_NODES = 7
BLOCKING = re.compile("map|chunks|links|errbacks|given")
READ = """
    settle()
    if not result.ready():
        return "not ready"
    try:
        return {"value": result.get(timeout=60)}
    except Exception as error:
        return {"error": f"{type(error).__name__}: {error}"}
"""


def small_canvases(count, seed):
    """Three in four have only chains, groups and chords, since the rest blocks the last step."""
    found = generated(count * 8, seed, _writable)
    small = [each for each in found if len(list(within(each))) <= MOST_NODES]
    plain = [each for each in small if not BLOCKING.search(json.dumps(each))][: count * 3 // 4]
    return [*plain, *(each for each in small if each not in plain)][:count]


def _writable(canvas):
    """The canvas without the tasks and options that `steps.txt` and `_expression` lack."""
    made = {key: canvas[key] for key in KEYS if key in canvas}
    if canvas["is"] == "task":
        made |= {"of": canvas["of"] if canvas["of"] in STEPS else "fail", "tag": 0}
        made |= {"immutable": True} if canvas.get("immutable") else {}
    elif isinstance(canvas["of"], list):
        made["of"] = list(map(_writable, canvas["of"]))
    if "body" in canvas:
        made["body"] = _writable(canvas["body"])
    if "links" in canvas:
        made["links"] = list(map(_writable, canvas["links"]))
    if "errbacks" in canvas:
        made["errbacks"] = ["fixed"]
    return made


def _expression(canvas):
    text = _bare_expression(canvas)
    if "links" in canvas:
        text += f".set(link=[{', '.join(map(_expression, canvas['links']))}])"
    if "errbacks" in canvas:
        text += '.on_error(note.si("fixed"))'
    return text


def _bare_expression(canvas):
    kind, of = canvas["is"], canvas["of"]
    if kind == "task":
        keywords = "".join(f", {key}={value}" for key, value in canvas.get("kwargs", {}).items())
        return f"{of}.{'si' if canvas.get('immutable') else 's'}({canvas['tag']}{keywords})"
    if kind == "chunks":
        return f"{of}.chunks({canvas['items']}, {CHUNK}).group()"
    if kind in ("map", "starmap"):
        return f"{of}.{kind}({canvas['items']})"
    parts = list(map(_expression, of))
    if kind == "or":
        return f"({' | '.join(parts)})"
    if kind == "chain":
        return f"chain({', '.join(parts)})"
    members = f"[{', '.join(parts)}]"
    if canvas.get("lazy"):
        members = f"(each for each in {members})"
    if kind == "group":
        return f"group({members})"
    return f"chord({members}, {_expression(canvas['body'])})"


def canvas_scenario(name, canvas, random):
    """The canvas is built, sent and read in one function, or in two files."""
    expression = _expression(canvas)
    send = f"delay({', '.join(map(repr, canvas.get('given', ())))})"
    layout = random.choice(["one function"] * 4 + ["built elsewhere", "sent elsewhere"])
    shared, start = {
        "one function": ("", f"{expression}.{send}"),
        "built elsewhere": (expression, f"make().{send}"),
        "sent elsewhere": (f"{expression}.{send}", "make()"),
    }[layout]
    imports = (*IMPORTS, f"from flows_{name} import make")
    run = f"def run():\n    result = {start}\n{indented(READ)}"
    files = {f"caller_{name}.py": module(imports, run)}
    if shared:
        files[f"flows_{name}.py"] = module(IMPORTS, f"def make():\n    return {shared}")
    return Scenario(name, [layout, expression], files, canvas)


def as_outcome(observed):
    """An observation in the form that `tests.differential.intended` reads."""
    seen = observed["seen"]
    ran = sorted(json.dumps(event[1:]) for event in observed["worker"] if event[0] == "step")
    return {"result": seen, "get": seen, "ran": ran}
