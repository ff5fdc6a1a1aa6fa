"""Compute a call's unique key, and the jobs that the call must not be merged into."""

from __future__ import annotations

from typing import Any

from taskmq.base.validation import identifier
from taskmq.base.warn_once import warn_once
from taskmq.call import Call
from taskmq.config import Config
from taskmq.errors import ConfigError
from taskmq.jobs.limits import Unique
from taskmq.tasks.context import active_context

from .job_limits import key_of

__all__ = ["unique_of"]

IN_WORKFLOW = (
    "{} has a unique key, but a job of a workflow or of ctx.run is never merged or debounced, "
    "because others wait for it. To accept that, add unique=False to the call's options"
)


def unique_of(
    call: Call[Any], config: Config, eta: float | None, expires_at: float | None, now: float
) -> tuple[Unique | None, float | None]:
    """A job's unique key, and its ``eta`` with the debounce delay. Raises `ConfigError`.

    A job of a workflow has no key: other jobs refer to its id and may need its own result.
    """
    name, policy = call.task.name, call.task.policy
    if call.with_.unique is False:
        return None, eta
    if call.workflow is not None or call.after or call.feeds:
        if call.task._app is None or call.task._app._runtime.front_end.explains_mistakes:
            warn_once("unique in workflow", name, IN_WORKFLOW.format(name))
        return None, eta
    computed = call.task._unique_key(call) if call.with_.unique is None else None
    key = computed or key_of("unique", call, policy.unique)
    if key is None:
        return None, eta
    if call.with_.after:
        raise ConfigError(
            f"{name}: a unique call cannot take after=, because it may be merged into a job that "
            "does not wait. Add unique=False to the call's options"
        )
    identifier(f"{name}: the unique key", key)
    result_ttl = _own_result_ttl(call, config)
    if policy.debounce is None:
        callers = _callers(name, key) if policy.unique_until == "finished" else ()
        excluded = (*call.excluded, *callers)
        return Unique(key, policy.unique_until, excluded=excluded, result_ttl=result_ttl), eta
    if expires_at is not None and expires_at <= now + policy.debounce:
        raise ConfigError(
            f"{name}: the call expires in {expires_at - now:g} s, but debounce delays it by "
            f"{policy.debounce:g} s, so it would never run. Raise expires, or lower debounce"
        )
    eta, longest = max(eta or now, now + policy.debounce), policy.debounce_max_wait
    deadline = None if longest is None else max(eta, now + longest)
    return Unique(key, "started", True, deadline, call.excluded, result_ttl), eta


def _callers(task: str, key: str) -> tuple[str, ...]:
    """The running jobs that make this call and may hold its key. A replacement's workflow has the
    id of the job that it replaces."""
    context = active_context.get()
    if context is None:
        return ()
    replaced = () if context.envelope.workflow is None else (context.envelope.workflow,)
    if context.task != task:
        return replaced
    from taskmq.tasks.batching import current_jobs  # imported lazily: few tasks call themselves

    # A retry's new envelope may lack the key that its job still holds.
    keys = ((job.id, job.envelope.unique) for job in current_jobs(context))
    return (*replaced, *(job_id for job_id, own in keys if own is None or own.key == key))


def _own_result_ttl(call: Call[Any], config: Config) -> float | None:
    """See `Unique.result_ttl`. Such a call must not decide how long other calls have a result."""
    options, policy = call.with_, call.task.policy
    stores = config.store_results if policy.store_result is None else policy.store_result
    ttl = config.result_ttl if policy.result_ttl is None else policy.result_ttl
    usual = ttl if stores else 0.0
    stores = stores if options.store_result is None else options.store_result
    ttl = ttl if options.result_ttl is None else options.result_ttl
    own = ttl if stores else 0.0
    return None if own == usual else own
