"""Render a workflow as Mermaid, DOT or SVG."""

from __future__ import annotations

import importlib
from collections.abc import Sequence

from taskmq.base.text import printable_line
from taskmq.errors import ConfigError
from taskmq.states import JobState

from .status import NodeStatus, WorkflowStatus

__all__ = ["to_dot", "to_mermaid", "to_svg"]

COLORS = {
    JobState.SUCCEEDED: "#b7e1b0",
    JobState.FAILED: "#f4b5ad",
    JobState.EXPIRED: "#f4b5ad",
    JobState.RUNNING: "#a9d0f5",
    JobState.QUEUED: "#fdf0b0",
    JobState.RETRYING: "#fbd59b",
    JobState.REVOKED: "#d9c7e8",
}
DEFAULT_COLOR = "#ececec"
MERMAID_ESCAPES = str.maketrans(
    {"&": "&amp;", "<": "&lt;", '"': "#quot;", "#": "#35;", "`": "#96;", "%": "#37;"}
)
DOT_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "&": "&amp;"})


def to_mermaid(status: WorkflowStatus) -> str:
    """Render a Mermaid flowchart, coloured by state."""
    lines = ["flowchart TD"]
    for number, node in enumerate(status.nodes):
        text = "<br/>".join(_mermaid_text(each) for each in _label(node))
        lines.append(f'    n{number}["{text}"]:::{node.state.value.lower()}')
    lines += [f"    n{source} --> n{target}" for source, target in _edges(status.nodes)]
    for state in dict.fromkeys(node.state for node in status.nodes):
        color = COLORS.get(state, DEFAULT_COLOR)
        lines.append(f"    classDef {state.value.lower()} fill:{color},stroke:#555,color:#000")
    return "\n".join(lines) + "\n"


def to_dot(status: WorkflowStatus) -> str:
    """Render in Graphviz's DOT language."""
    lines = [
        f"digraph {_dot_text(status.name)} {{",
        "    node [shape=box, style=filled];",
    ]
    for number, node in enumerate(status.nodes):
        color = COLORS.get(node.state, DEFAULT_COLOR)
        label = _dot_text(*_label(node))
        lines.append(f'    n{number} [label={label}, fillcolor="{color}"];')
    lines += [f"    n{source} -> n{target};" for source, target in _edges(status.nodes)]
    return "\n".join([*lines, "}"]) + "\n"


def to_svg(status: WorkflowStatus) -> str:
    """Render SVG with Graphviz. Raises `ConfigError` if it is not installed."""
    try:
        graphviz = importlib.import_module("graphviz")
    except ModuleNotFoundError:
        raise ConfigError("SVG needs the Python package graphviz: pip install graphviz") from None
    try:
        drawn: str = graphviz.Source(to_dot(status)).pipe(format="svg", encoding="utf-8")
    except graphviz.ExecutableNotFound:
        raise ConfigError(
            "SVG needs the program dot, which is not on PATH: install Graphviz "
            "(e.g. apt install graphviz), or draw mermaid or dot"
        ) from None
    return drawn


def _label(node: NodeStatus) -> list[str]:
    lines = [node.name, node.state.value]
    if node.added:
        lines.append(f"+ {sum(node.added.values()):,} jobs")
    return lines


def _edges(nodes: Sequence[NodeStatus]) -> list[tuple[int, int]]:
    places = {node.name: number for number, node in enumerate(nodes)}
    return [(places[source], number) for number, node in enumerate(nodes) for source in node.after]


def _mermaid_text(text: str) -> str:
    return printable_line(text).translate(MERMAID_ESCAPES)


def _dot_text(*lines: str) -> str:
    """A quoted string. Graphviz reads HTML entities in one, so ``&`` is escaped too."""
    return '"' + "\\n".join(printable_line(line).translate(DOT_ESCAPES) for line in lines) + '"'
