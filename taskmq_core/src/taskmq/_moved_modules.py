"""The released import paths of the engine's modules that have moved."""

from __future__ import annotations

__all__ = ["MOVED", "RENAMED"]


def _grouped(old: str, new: str, names: str) -> dict[str, str]:
    return {f"taskmq{old}.{name}": f"taskmq{old}.{new}.{name}" for name in names.split()}


def _merged(package: str, into: str, names: str) -> dict[str, str]:
    return {f"taskmq{package}.{name}": f"taskmq{package}.{into}" for name in names.split()}


MOVED = {
    "taskmq.admin.argument_edits": "taskmq.masking.edits",
    "taskmq.admin.job_secrets": "taskmq.masking.job_secrets",
    "taskmq.admin.name_masking": "taskmq.masking.names",
    "taskmq.admin.parameters": "taskmq.masking.parameters",
    "taskmq.admin.printed_masking": "taskmq.masking.reprs",
    "taskmq.admin.redaction": "taskmq.masking.redaction",
    "taskmq.admin.secret_masking": "taskmq.masking.secrets",
    "taskmq.admin.secret_names": "taskmq.masking.names",
    "taskmq.admin.sender_masking": "taskmq.masking.reprs",
    "taskmq.aside": "taskmq.support.to_thread",
    "taskmq.builtin": "taskmq.execution.builtin_tasks",
    "taskmq.checks": "taskmq.support.validation",
    "taskmq.client.pool_settings": "taskmq.client.released_hooks",
    "taskmq.client.step_hooks": "taskmq.client.released_hooks",
    "taskmq.conversion": "taskmq.model.argument_conversion",
    "taskmq.deadletters": "taskmq.admin.dead_letters",
    "taskmq.demands": "taskmq.client.capability_checks",
    "taskmq.diagnose": "taskmq.admin.diagnosis",
    "taskmq.flow": "taskmq.client.job_limits",
    "taskmq.inputs": "taskmq.model.dependency_inputs",
    "taskmq.patience": "taskmq.support.deadlines",
    "taskmq.plans": "taskmq.model.workflow_plans",
    "taskmq.references": "taskmq.model.payload_references",
    "taskmq.sealing": "taskmq.client.envelope_builder",
    "taskmq.testing.simulation.coroutines": "taskmq.testing.simulation.asyncio_pool",
    "taskmq.testing.simulation.ledger": "taskmq.testing.simulation.run_tracker",
    "taskmq.testing.simulation.observer": "taskmq.testing.simulation.checker",
    "taskmq.testing.simulation.slots": "taskmq.testing.simulation.pools",
    "taskmq.testing.simulation.stepped": "taskmq.testing.simulation.stepped_worker",
    "taskmq.testing.simulation.watch": "taskmq.testing.simulation.wrappers",
    "taskmq.turns": "taskmq.model.weighted_turns",
    "taskmq.verdicts": "taskmq.execution.outcomes",
    "taskmq.web.monitor.workers": "taskmq.admin.remote_workers",
    **_merged("", "admin.process_liveness", "worker.leases.process_liveness"),
    **_grouped("", "admin", "control"),
    **_grouped("", "client", "backpressure decorators registry"),
    **_grouped("", "execution", "dedup eager executor"),
    **_grouped("", "model", "documents failures ids limits policy"),
    **_grouped("", "support", "urls"),
    **_grouped(".worker", "flow", "autoscale batches hook_deliveries pauses prefetch quotas"),
    **_grouped(".worker", "flow", "rate_limits time_limits"),
    **_grouped(".worker", "leases", "interrupt lease_helper lease_helper_main lease_renewal"),
    **_grouped(".worker", "leases", "local_workers process_liveness solo_watchdog withdrawal"),
    **_grouped(".worker", "monitoring", "health heartbeat history job_logs report"),
    **_grouped(".worker", "store", "backoff fetcher outcome_journal refused_settlements"),
    **_merged(".pools.processes", "child_state", "channel"),
    **_merged(".pools.processes", "dispatcher", "prefetch"),
    **_merged(".pools.processes", "pool", "supervisor"),
    **_merged(".pools.processes", "respawn", "respawn_backoff"),
    **_merged(".pools.processes", "termination", "start_timeout"),
    **_merged(".transports.redis", "list_watcher", "worker_watchers"),
    **_merged(".transports.redis", "subscription", "watch_lock"),
    **_merged(".worker", "dispatcher", "flow.hook_deliveries"),
    **_merged("", "support.idle", "worker.idle worker.store.idle"),
    **_merged("", "support.stall_detection", "worker.stall_detection"),
    **_merged("", "support.stall_detection", "worker.monitoring.stall_detection"),
    **_merged(".worker", "inbox", "wakeups store.wakeups"),
    **_merged(".worker", "loop", "intake"),
}
"""The new name of each module."""

RENAMED = {
    "taskmq.client.pool_settings": {"PoolSettings": "ReleasedHooks"},
    "taskmq.client.step_hooks": {
        "AfterCommit": "taskmq.client.front_end:AfterCommit",
        "StepHooks": "ReleasedHooks",
    },
    "taskmq.dedup": {"dedup_of": "taskmq.client.job_limits:dedup_of"},
    "taskmq.demands": {
        "refuse_jobs": "check_jobs",
        "refuse_program": "check_tasks_and_queues",
        "refuse_required": "check_required",
        "refuse_growth": "check_dynamic_workflows",
        "refuse_pause": "check_workflow_pauses",
    },
    "taskmq.diagnose": {"in_words": "format_duration"},
    "taskmq.eager": {"LeapingClock": "SkippingClock"},
    "taskmq.executor": {"Leash": "Interrupter"},
    "taskmq.flow": {
        "flow_of": "limits_of_call",
        "Rules": "taskmq.model.task_limits:Rules",
        "rules_of": "taskmq.model.task_limits:rules_of",
        "goes_by_arguments": "taskmq.model.task_limits:depends_on_arguments",
    },
    "taskmq.ids": {"offspring_id": "child_id"},
    "taskmq.sealing": {"Sealer": "EnvelopeBuilder"},
    "taskmq.testing.simulation.ledger": {"Ledger": "RunTracker"},
    "taskmq.testing.simulation.observer": {"Observer": "ModelChecker"},
    "taskmq.testing.simulation.slots": {"ChildPool": "ProcessPool", "Script": "TaskBehaviour"},
    "taskmq.testing.simulation.watch": {
        "StoreSide": "CheckedTransport",
        "WorkerSide": "WorkerView",
    },
    "taskmq.verdicts": {"Verdicts": "OutcomeResolver", "PUT_OFF": "OUTAGE_DELAY"},
}
"""The exports of a moved module that have another name, or another module, today."""
