"""Import an app and write its tasks and schedules as JSON, in terms that both APIs share.

This script runs in the user's interpreter, which may have Celery, taskmq or both. It imports only
the standard library and the app, and calls nothing that opens a connection.

Usage: ``python probe.py REQUEST``, where the JSON request is built by `snapshots.Probe`.
"""

from __future__ import annotations

import ast
import contextlib
import copy
import importlib
import inspect
import json
import os
import random
import runpy
import sys
import textwrap
from collections import Counter
from collections.abc import Callable, Iterable
from datetime import datetime, timedelta, timezone
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

Fields = dict[str, Any]
NextRun = Callable[[datetime], "datetime | None"]
RUNS = 25
SEASONS = (0, 91, 182, 273)
"""Runs are sampled from these days on, since two time zones may agree for half of the year."""
DELAYS = 12
SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
BUILT_IN = ("celery.", "taskmq.")
CELERY_DEFAULT_RETRY = (4, [180.0] * 3)
NO_RETRY = dict.fromkeys(("attempts", "on", "except_on", "delays", "jitter"))


# ------------------------------------------------------------------------------ finding the app


def has_base(value: object, package: str, name: str) -> bool:
    bases = type(value).__mro__
    return any(each.__name__ == name and each.__module__.startswith(package) for each in bases)


def is_app(value: object) -> bool:
    return has_base(value, "celery.", "Celery") or has_base(value, "taskmq.", "App")


def import_if_present(name: str) -> ModuleType | None:
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        # A subclass, such as PackageNotFoundError, comes from the module's own code.
        if type(error) is not ModuleNotFoundError or not f"{name}.".startswith(f"{error.name}."):
            raise
        return None


def find_app(name: str) -> Any:
    """The app for ``module``, ``module:attribute`` or ``module.attribute``."""
    module_name, _, attribute = name.partition(":")
    module = import_if_present(module_name)
    if module is None and not attribute and "." in name:
        module_name, _, attribute = name.rpartition(".")
        module = import_if_present(module_name)
    if module is None:
        raise SystemExit(f"there is no module {module_name}")
    value: Any = module
    for part in filter(None, attribute.split(".")):
        value = getattr(value, part)
    candidates = [value() if inspect.isfunction(value) else value]
    if isinstance(value, ModuleType):
        candidates = [vars(value).get("app"), vars(value).get("celery"), *vars(value).values()]
    # A Flask app keeps its Celery app among its extensions.
    candidates += [
        each.extensions.get("celery") for each in candidates if has_base(each, "flask.", "Flask")
    ]
    found = next((each for each in candidates if is_app(each)), None)
    if found is not None:
        return found
    if not attribute and hasattr(module, "__path__") and import_if_present(f"{name}.celery"):
        return find_app(f"{name}.celery")
    raise SystemExit(f"{name} has no Celery or taskmq app; name it with -A module:attribute")


# ---------------------------------------------------------------------------------------- tasks


def class_names(classes: Iterable[type]) -> list[str]:
    return sorted(f"{each.__module__}.{each.__qualname__}" for each in classes)


def calls_retry(function: Any) -> bool:
    def mentions(code: CodeType) -> bool:
        inner = (each for each in code.co_consts if isinstance(each, CodeType))
        return "retry" in code.co_names or any(map(mentions, inner))

    code = getattr(inspect.unwrap(function), "__code__", None)
    return code is not None and mentions(code)


def retry_fields(attempts: int | None, delay: Callable[[int], float], **fields: Any) -> Fields:
    """``delay`` gives the wait before each retry, counted from 0, without jitter."""
    count = DELAYS if attempts is None else min(attempts - 1, DELAYS)
    delays = [float(delay(number)) for number in range(count)]
    return {"attempts": attempts or "unlimited", "delays": delays, **fields}


def retry_limit(task: Any, body: Any) -> int | None:
    """The ``max_retries`` that all ``retry()`` calls of a body share, or else the task's."""
    default: int | None = task.max_retries

    def limit_of(call: ast.Call) -> int | None:
        for each in call.keywords:
            if each.arg == "max_retries" and isinstance(each.value, ast.Constant):
                return each.value.value if isinstance(each.value.value, int) else default
            if each.arg is None and ast.unparse(each.value).endswith(".retry_kwargs"):
                options: dict[str, int] = getattr(task, "retry_kwargs", {})
                return options.get("max_retries", default)
        return default

    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(body)))
    except (OSError, SyntaxError, TypeError):
        return default
    calls = [each for each in ast.walk(tree) if isinstance(each, ast.Call)]
    limits = {limit_of(each) for each in calls if ast.unparse(each.func).endswith(".retry")}
    return limits.pop() if len(limits) == 1 else default


def celery_retry(task: Any, body: Any) -> Fields:
    retry_on = getattr(task, "autoretry_for", None) or ()
    options = (getattr(task, "retry_kwargs", None) or {}) if retry_on else {}
    retries = options.get("max_retries", task.max_retries) if retry_on else retry_limit(task, body)
    backoff = getattr(task, "retry_backoff", False) if retry_on else False

    def delay(number: int) -> float:
        if not backoff:
            return float(options.get("countdown", task.default_retry_delay) or 0)
        return float(min(getattr(task, "retry_backoff_max", 600), int(max(1, backoff)) * 2**number))

    return retry_fields(
        None if retries is None else retries + 1,
        delay,
        on=class_names(retry_on),
        except_on=class_names(getattr(task, "dont_autoretry_for", None) or ()),
        jitter="full" if backoff and getattr(task, "retry_jitter", True) else False,
    )


def native_retry(task: Any) -> Fields:
    retry = task.policy.retry
    if retry is None and not calls_retry(body_of(task)):
        return NO_RETRY
    has_celerys = hasattr(task, "apply_async")
    if has_celerys and (retry is None or (retry.backoff == "fixed" and not retry.retry_on)):
        return celery_retry(task, body_of(task))  # The body's own limit counts.
    policy = retry or sys.modules["taskmq"].Retry(retry_on=())
    no_jitter = 1.0 if policy.jitter == "full" else 0.5
    return retry_fields(
        policy.max_attempts,
        lambda number: policy.delay_after(number + 1, None, lambda: no_jitter),
        on=class_names(policy.retry_on),
        except_on=class_names(policy.give_up_on),
        jitter=policy.jitter,
    )


def body_of(task: Any) -> Any:
    return getattr(task, "__wrapped__", None) or task.run


def rate_text(rate: Any, scope: str) -> str | None:
    if not rate:
        return None
    if hasattr(rate, "per"):
        per_second = rate.amount / rate.per
    else:
        amount, _, unit = str(rate).partition("/")
        per_second = float(amount) / SECONDS[unit.strip() or "s"]
    return f"{per_second * 60:g}/m per {scope}" if per_second else None


def task_fields(task: Any, retry: Fields, **fields: Any) -> Fields:
    is_default = (retry["attempts"], retry["delays"]) == CELERY_DEFAULT_RETRY and not retry["on"]
    if is_default and not calls_retry(body_of(task)):
        retry = NO_RETRY  # Every Celery task has these values, whether or not it retries.
    return {
        **fields,
        **{f"retry.{name}": value for name, value in retry.items()},
    }


def native_task(task: Any, queue: str) -> Fields:
    policy = task.policy
    return task_fields(
        task,
        native_retry(task),
        queue=queue,
        soft_time_limit=policy.timeout,
        time_limit=policy.hard_timeout,
        rate_limit=rate_text(policy.rate_limit, policy.rate_scope),
        ack="before the run" if policy.ack == "on_receipt" else "after the run",
    )


def celery_task(app: Any, task: Any) -> Fields:
    rate = not app.conf.worker_disable_rate_limits and task.rate_limit
    fields = {
        "queue": routed(lambda: celery_queue(app, task)),
        "soft_time_limit": task.soft_time_limit or app.conf.task_soft_time_limit,
        "time_limit": task.time_limit or app.conf.task_time_limit,
        "rate_limit": rate_text(rate, "worker"),
        "ack": "before the run" if task.acks_late is False else "after the run",
    }
    native = getattr(task, "native", None)
    if not has_base(native, "taskmq.", "Task"):
        return task_fields(task, celery_retry(task, body_of(task)), **fields)
    # A native task in a Celery app has its own retry policy and follows the app in the rest.
    policy = task.native.policy
    if policy.rate_scope != "worker":
        fields["rate_limit"] = (
            rate_text(policy.rate_limit, policy.rate_scope) or fields["rate_limit"]
        )
    if policy.retry is None:  # Celery's options, or those of its base, apply.
        return task_fields(native, celery_retry(task, body_of(native)), **fields)
    return task_fields(native, native_retry(native), **fields)


def routed(find_queue: Callable[[], str]) -> str:
    try:
        return find_queue()
    except Exception as error:  # A router may need the arguments of a real call.
        return f"unknown: routing a call without arguments raises {type(error).__name__}"


def celery_queue(app: Any, task: Any) -> str:
    names = ("queue", "exchange", "routing_key")
    options = {name: getattr(task, name) for name in names if getattr(task, name, None)}
    queue = app.amqp.router.route(options, task.name, (), {}, task)["queue"]
    return str(getattr(queue, "name", queue))


def native_queue(app: Any, task: Any) -> str:
    call = app.routing.apply(sys.modules["taskmq.call"].Call(task))
    return str(call.with_.queue or task.policy.queue or app.config.default_queue)


# ------------------------------------------------------------------------------------ schedules


def next_runs(next_run: NextRun, now: datetime) -> list[str]:
    runs = set()
    for days in SEASONS:
        instant = now + timedelta(days=days)
        for _ in range(RUNS):
            found = next_run(instant)
            if found is None:
                break
            instant = found.astimezone(timezone.utc)
            runs.add(instant.strftime("%Y-%m-%d %H:%M UTC"))
    return sorted(runs)


def celery_runs(app: Any, schedule: Any, now: datetime) -> str | list[str]:
    if hasattr(schedule, "native"):
        return native_runs(schedule.native, now)
    interval = getattr(schedule, "run_every", schedule)
    if isinstance(interval, (int, float, timedelta)):
        seconds = interval.total_seconds() if isinstance(interval, timedelta) else interval
        return f"every {seconds:g} s"
    schedule = copy.copy(schedule)
    schedule.app = app
    zone = schedule.nowfun().tzinfo if getattr(schedule, "nowfun", None) else app.timezone

    def next_run(instant: datetime) -> datetime:
        local = instant.astimezone(zone)
        schedule.nowfun = lambda: local
        if hasattr(schedule, "remaining_delta"):  # A crontab counts in wall-clock time.
            start, delta, _ = schedule.remaining_delta(local)
            wall: datetime = start + delta
            localize = getattr(wall.tzinfo, "localize", None)  # pytz, up to Celery 5.2
            return localize(wall.replace(tzinfo=None)) if localize else wall
        remaining: timedelta = schedule.remaining_estimate(local)
        return instant + remaining

    return next_runs(next_run, now)


def schedule_fields(task: str, args: Any, kwargs: Any, options: Any, runs: object) -> Fields:
    arguments = [json.dumps(each, default=str) for each in args or ()]
    arguments += [f"{key}={json.dumps(kwargs[key], default=str)}" for key in sorted(kwargs or {})]
    call = f"{task}({', '.join(arguments)})"
    return {"call": call, "runs": runs, "queue": (options or {}).get("queue")}


def native_runs(schedule: Any, now: datetime) -> str | list[str]:
    seconds = getattr(schedule.rule, "seconds", None)
    return f"every {seconds:g} s" if seconds else next_runs(schedule.next_after, now)


def native_schedules(app: Any, now: datetime) -> list[Fields]:
    return [
        schedule_fields(each.task, each.args, each.kwargs, each.options, native_runs(each, now))
        for each in app.schedules
    ]


# ----------------------------------------------------------------------------------------- apps


def origins_of(task: Any, root: Path) -> list[tuple[str, str, str]]:
    """The module, name and project file of a task's class, and of the functions that it wraps."""
    native = getattr(task, "native", None)
    body = body_of(native if has_base(native, "taskmq.", "Task") else task)
    found: list[Any] = [type(task), getattr(body, "__func__", body)]
    for each in found:  # The list grows while it is read.
        inner = [getattr(each, "__wrapped__", None)] if inspect.isfunction(each) else []
        for cell in (each.__closure__ or ()) if inspect.isfunction(each) else ():
            with contextlib.suppress(ValueError):  # An empty cell.
                inner.append(cell.cell_contents)
        found += [one for one in inner if type(one) is FunctionType and one not in found]

    def path(module: str) -> str:
        file = getattr(sys.modules.get(module), "__file__", None)
        is_own = file is not None and in_tree(file, root)
        return Path(str(file)).resolve().relative_to(root).as_posix() if is_own else ""

    named = [each for each in found if inspect.isclass(each) or inspect.isfunction(each)]
    return [(each.__module__, each.__name__, path(each.__module__)) for each in named]


def describe_celery(app: Any, now: datetime) -> Fields:
    root = Path.cwd().resolve()
    app.loader.import_default_modules()
    app.finalize()
    schedules = [
        schedule_fields(
            each["task"],
            each.get("args"),
            each.get("kwargs"),
            each.get("options"),
            celery_runs(app, each["schedule"], now),
        )
        for each in (app.conf.beat_schedule or {}).values()
    ]
    names = [name for name in app.tasks if not name.startswith(BUILT_IN)]
    tasks = {name: celery_task(app, app.tasks[name]) for name in names}
    origins = {name: origins_of(app.tasks[name], root) for name in names}
    return {"tasks": tasks, "schedules": schedules, "origins": origins}


def describe_native(app: Any, now: datetime) -> Fields:
    app.load()
    soft, hard = app.config.task_timeout, app.config.task_hard_timeout
    if has_base(app, "taskmq.", "ConvertedApp"):  # Following Celery 5.6, workers apply these.
        soft = soft or app.conf.task_soft_time_limit or None
        hard = hard or app.conf.task_time_limit or None

    def describe(task: Any) -> Fields:
        fields = native_task(task, routed(lambda: native_queue(app, task)))
        fields["soft_time_limit"] = fields["soft_time_limit"] or soft
        fields["time_limit"] = fields["time_limit"] or hard
        return fields

    tasks = {each.name: describe(each) for each in app.tasks if not each.name.startswith(BUILT_IN)}
    return {"tasks": tasks, "schedules": native_schedules(app, now), "origins": {}}


def describe_settings(app: Any, request: Fields) -> Fields:
    script = runpy.run_path(str(Path(__file__).with_name("probe_settings.py")))
    is_converted = has_base(app, "taskmq.", "ConvertedApp")
    return {
        "config": script["comparable_config"](app, request),
        "is_converted": is_converted,
        "details": script["details"](app, is_converted) if request["wants_details"] else {},
    }


class WithoutCelery(PathFinder):
    """Finds modules as if the ``celery`` package were not installed."""

    @classmethod
    def find_spec(cls, fullname: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        is_hidden = fullname in ("celery", "taskmq_celery")
        return None if is_hidden else super().find_spec(fullname, path, target)


def in_tree(path: str, tree: Path) -> bool:
    """Whether a path is project code, and not part of an environment kept in the project."""
    found = Path(path).resolve()
    is_library = "site-packages" in found.parts or found.is_relative_to(
        Path(sys.base_prefix, "lib")
    )
    return found.is_relative_to(tree) and not is_library


def fix_random_values() -> None:
    """Projects spread their schedules with random times. Each function gets a sequence of its
    own, so both versions draw the same values, in whatever order their modules run."""
    draws = random.Random()  # not for secrets

    def seeded(draw: Callable[..., object]) -> Callable[..., object]:
        def call(*args: object, **kwargs: object) -> object:
            place = sys._getframe(1).f_code
            counts[place] += 1
            draws.seed(counts[place])
            return draw(*args, **kwargs)

        return call

    counts: Counter[CodeType] = Counter()
    for draw in (draws.choice, draws.randint, draws.random, draws.randrange, draws.uniform):
        setattr(random, draw.__name__, seeded(draw))


def main() -> None:
    request = json.loads(sys.argv[1])
    tree, working_tree = Path(request["tree"]), Path(request["working_tree"])
    # An editable install or PYTHONPATH points to the working tree, also for the old version.
    inherited = [
        str(tree / Path(each).resolve().relative_to(working_tree))
        if in_tree(each, working_tree) and not in_tree(each, tree)
        else each
        for each in sys.path
        if Path(each).resolve() != Path(__file__).resolve().parent
    ]
    sys.path[:] = [*request["import_roots"], *inherited]
    del sys.argv[1:]
    fix_random_values()
    if request["hides_celery"]:
        sys.meta_path[sys.meta_path.index(PathFinder)] = WithoutCelery
    app = find_app(request["app"])
    describe = describe_native if has_base(app, "taskmq.", "App") else describe_celery
    snapshot = describe(app, datetime.fromisoformat(request["now"]))
    snapshot["settings"] = describe_settings(app, request) if describe is describe_native else {}
    modules: list[object] = list(sys.modules.values())
    files = [vars(each).get("__file__") for each in modules if type(each) is ModuleType]
    for file in filter(None, files):
        is_own = file == __file__ or Path(file).is_relative_to(tree)
        if not is_own and in_tree(file, working_tree):
            raise SystemExit(
                f"{file} was imported from the working tree; add its root to PYTHONPATH"
            )
    Path(request["output"]).write_text(json.dumps(snapshot, default=str), encoding="utf-8")
    os._exit(0)  # Threads and exit handlers of the app must not delay the result.


if __name__ == "__main__":
    main()
