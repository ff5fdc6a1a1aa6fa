"""Keep the old import paths of top-level modules that have moved into packages."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, NamedTuple

__all__ = ["MOVED", "install"]


class Moved(NamedTuple):
    """The new module, relative to ``taskmq``, and the exports that are not there under their old
    name: each maps to ``"new_name"`` or ``"other.module:new_name"``."""

    module: str
    renamed: Mapping[str, str] = {}


MOVED = {
    "aside": Moved("support.to_thread"),
    "backpressure": Moved("client.backpressure"),
    "builtin": Moved("execution.builtin_tasks"),
    "checks": Moved("support.validation"),
    "control": Moved("admin.control"),
    "conversion": Moved("model.argument_conversion"),
    "deadletters": Moved("admin.dead_letters"),
    "decorators": Moved("client.decorators"),
    "dedup": Moved("execution.dedup", {"dedup_of": "client.job_limits:dedup_of"}),
    "demands": Moved(
        "client.capability_checks",
        {
            "refuse_jobs": "check_jobs",
            "refuse_program": "check_tasks_and_queues",
            "refuse_required": "check_required",
            "refuse_growth": "check_dynamic_workflows",
            "refuse_pause": "check_workflow_pauses",
        },
    ),
    "diagnose": Moved("admin.diagnosis", {"in_words": "format_duration"}),
    "documents": Moved("model.documents"),
    "eager": Moved("execution.eager", {"LeapingClock": "SkippingClock"}),
    "executor": Moved("execution.executor", {"Leash": "Interrupter"}),
    "failures": Moved("model.failures"),
    "flow": Moved(
        "client.job_limits",
        {
            "flow_of": "limits_of_call",
            "Rules": "model.task_limits:Rules",
            "rules_of": "model.task_limits:rules_of",
            "goes_by_arguments": "model.task_limits:depends_on_arguments",
        },
    ),
    "ids": Moved("model.ids", {"offspring_id": "child_id"}),
    "inputs": Moved("model.dependency_inputs"),
    "limits": Moved("model.limits"),
    "patience": Moved("support.deadlines"),
    "plans": Moved("model.workflow_plans"),
    "policy": Moved("model.policy"),
    "references": Moved("model.payload_references"),
    "registry": Moved("client.registry"),
    "sealing": Moved("client.envelope_builder", {"Sealer": "EnvelopeBuilder"}),
    "turns": Moved("model.weighted_turns"),
    "urls": Moved("support.urls"),
    "verdicts": Moved(
        "execution.outcomes", {"Verdicts": "OutcomeResolver", "PUT_OFF": "OUTAGE_DELAY"}
    ),
}


class _Finder:
    """Comes first in ``sys.meta_path``, because an upgrade can leave the old files on disk."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        package, _, old = name.partition(".")
        loader: Any = self
        return ModuleSpec(name, loader) if package == "taskmq" and old in MOVED else None

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        moved = MOVED[module.__name__.partition(".")[2]]
        target = import_module(f"taskmq.{moved.module}")
        if not moved.renamed:
            sys.modules[module.__name__] = target  # The same object, so patches take effect.
            return
        names = vars(module)
        names.update({key: value for key, value in vars(target).items() if key[:2] != "__"})
        for old, new in moved.renamed.items():
            home, _, name = new.rpartition(":")
            names[old] = getattr(import_module(f"taskmq.{home}") if home else target, name)
        names["__all__"] = sorted({*target.__all__, *moved.renamed})


def install() -> None:
    """Make the old paths importable."""
    sys.meta_path.insert(0, _Finder())
