"""`taskmq.frontend` is the front ends' one way to the engine's internals, and it only shrinks."""

import ast
import re
from pathlib import Path

import grimp
import pytest
from importlinter.api import read_configuration

pytestmark = pytest.mark.unit

TOP = Path(__file__).parents[2]
ENGINE = TOP / "taskmq_core" / "src" / "taskmq"

NAMES = {
    "__init__": "FrontEndApp",
    "admin": """
        bury_with_logs has_ended is_indefinite is_local mark_of_this_process release_revoked
        was_run_now
    """,
    "aio": "HelperThreads call_soon",
    "commands": "check_scheduler is_supervised main own_command serving was_restarted",
    "django_beat": "IN_ADMIN installed_rows",
    "django_results": "ChordCounter GroupResult TaskResult",
    "eager": "LEASE OutcomePublisher SkippingClock WORKER",
    "lazy_app": "LazyApp",
    "logs": "LogFile",
    "output": "Location OutputReader RunOutput",
    "processes": "spec_of",
    "pyinstaller": "data_files hook_dirs modules",
    "running": """
        Killed NULL call_handling call_hook call_in_thread changed_envelope resolve_ending signal_in
        with_stored_expiry
    """,
    "schedules": "ExternalSchedule ExternalSchedules leader",
    "steps": "Journal Transaction atomic_block encode_value send_signal within_limit",
    "tasks": """
        AfterCommit BUILTIN_TASKS ChainResult DELIVER_OUTCOME ForeignJobs FrontEnd FunctionTask
        HOOKS LOAD_HOOKS POLICY Runtime STEP_TASKS TaskBase TaskByName WaiterThread active_context
        adopter apply_default_base batch_policy_of bind celery_jobs check_arguments
        declared_batch_policy find_app is_defined_again is_free_for limits_of_call set_adopter
        task_of timed_out unowned unreachable with_current_limits
    """,
    "tracing": """
        FlushSpans MaskedCall MaskedEnvelope MaskedJob SubmitTracing job_attributes record_error
        start_consumer_span start_producer_span
    """,
    "workers": """
        Health UNWIND_GRACE WAKE_SIGNALS Worker WorkerReport flush_standard_streams
        interrupt_threads
    """,
    "workflows": "Chain Chord Composition Group GroupResult Step StepSource chain",
}
"""Remove a name when no front end needs it. Add none: use a public name, or a `FrontEnd` hook."""


def exported(path):
    body = ast.parse(path.read_text()).body
    for each in body:
        if isinstance(each, ast.Assign) and ast.unparse(each.targets[0]) == "__all__":
            return set(ast.literal_eval(each.value))
    return {name.name for each in body if isinstance(each, ast.ImportFrom) for name in each.names}


def test_the_interface_has_only_the_listed_names():
    found = {path.stem: exported(path) for path in (ENGINE / "frontend").glob("*.py")}
    assert found == {module: set(names.split()) for module, names in NAMES.items()}


def test_a_front_end_uses_each_listed_name():
    paths = [*TOP.glob("taskmq_celery/src/**/*.py"), *ENGINE.glob("compat/*.py")]
    paths.append(ENGINE / "integrations" / "django" / "lazy_app.py")
    texts = (text for text in map(Path.read_text, paths) if "taskmq.frontend" in text)
    words = {word for text in texts for word in re.findall(r"\w+", text)}
    assert set(" ".join(NAMES.values()).split()) - words == set()


def test_imports_for_annotations_keep_the_contract_too():
    contracts = read_configuration(str(TOP / "pyproject.toml"))["contracts_options"]
    [contract] = (each for each in contracts if each["id"] == "frontend")
    graph = grimp.build_graph("celery", "taskmq", "taskmq_celery", cache_dir=None)

    def imports(*patterns):
        found = (
            each for pattern in patterns for each in graph.find_matching_direct_imports(pattern)
        )
        return {(each["importer"], each["imported"]) for each in found}

    found = imports(*(f"{each}.** -> taskmq.**" for each in contract["source_modules"]))
    assert found
    assert found <= imports(*contract["ignore_imports"], "taskmq.compat.* -> taskmq.compat.*")
