"""Options of ``taskmq workflow``."""

from __future__ import annotations

from typing import Any

from .common import AddCommand, add_json, add_yes, count, seconds

__all__ = ["add_workflow_commands"]


def add_workflow_commands(actions: Any, add: AddCommand) -> None:
    listing = add(
        actions,
        "list",
        "workflow.list_workflows",
        "list workflows, newest first",
        "taskmq workflow list",
        "taskmq workflow list --name thumbnails --limit 5",
    )
    listing.add_argument("--name", help="filter by workflow name")
    listing.add_argument(
        "--state",
        type=str.upper,
        choices=("RUNNING", "PAUSED", "FAILED", "SUCCEEDED", "REVOKED"),
        help="filter by state",
    )
    listing.add_argument(
        "--limit", type=count, default=20, metavar="N", help="list at most N (default: 20)"
    )
    add_json(listing)
    _add_show(actions, add, "show", "show a workflow's progress, nodes and critical path")
    _add_show(actions, add, "status", "the same as show")
    graph = add(
        actions,
        "graph",
        "workflow.draw_workflow",
        "draw a workflow",
        "taskmq workflow graph 01HF7YAT00P1RHENHKJCXP1W2M",
        "taskmq workflow graph 01HF7YAT00P1RHENHKJCXP1W2M --format svg -o flow.svg",
    )
    graph.add_argument("workflow", metavar="ID")
    graph.add_argument(
        "--format",
        choices=("mermaid", "dot", "svg"),
        default="mermaid",
        help="mermaid (default) and dot are text; svg is drawn by Graphviz",
    )
    graph.add_argument(
        "-o", "--output", metavar="FILE", help="write to FILE instead of standard output"
    )
    submit = add(
        actions,
        "submit",
        "workflow.submit_workflow",
        "submit the workflow that a JSON or TOML file describes, and print its id",
        "taskmq workflow submit thumbnails.toml",
    )
    submit.add_argument("file", metavar="FILE")
    cancel = add(
        actions,
        "cancel",
        "workflow.cancel_workflow",
        "revoke all unfinished jobs of a workflow",
        "taskmq workflow cancel 01HF7YAT00P1RHENHKJCXP1W2M",
    )
    cancel.add_argument("workflow", metavar="ID")
    cancel.add_argument("--terminate", action="store_true", help="kill running jobs")
    add_yes(cancel)
    pause = add(
        actions,
        "pause",
        "workflow.pause_workflow",
        "stop workers from starting the jobs of a workflow",
        "taskmq workflow pause 01HF7YAT00P1RHENHKJCXP1W2M --reason 'wrong prices'",
    )
    pause.add_argument("workflow", metavar="ID")
    pause.add_argument("--reason", default="", help="reason to record with the pause")
    resume = add(
        actions,
        "resume",
        "workflow.resume_workflow",
        "resume a paused workflow",
        "taskmq workflow resume 01HF7YAT00P1RHENHKJCXP1W2M",
    )
    resume.add_argument("workflow", metavar="ID")
    retry = add(
        actions,
        "retry",
        "workflow.retry_workflow",
        "replay the dead letters of a workflow so that it continues",
        "taskmq workflow retry 01HF7YAT00P1RHENHKJCXP1W2M",
        "taskmq workflow retry 01HF7YAT00P1RHENHKJCXP1W2M --from fetch",
    )
    retry.add_argument("workflow", metavar="ID")
    retry.add_argument(
        "--from",
        dest="nodes",
        action="append",
        metavar="NODE",
        help="replay only this node's dead letters; may be repeated",
    )


def _add_show(actions: Any, add: AddCommand, name: str, text: str) -> None:
    example = f"taskmq workflow {name} 01HF7YAT00P1RHENHKJCXP1W2M"
    show = add(actions, name, "workflow.show_workflow", text, example, f"{example} --watch 1")
    show.add_argument("workflow", metavar="ID")
    show.add_argument(
        "--limit", type=count, default=100, metavar="N", help="show at most N nodes (default: 100)"
    )
    show.add_argument(
        "--watch",
        type=seconds,
        nargs="?",
        const=1.0,
        metavar="SECONDS",
        help="refresh at this interval until the workflow ends",
    )
    add_json(show)
