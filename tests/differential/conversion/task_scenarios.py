"""One random task with its options, base class, signal handlers and caller, as source code.

Each table has the fragments of one feature by name. ``@N`` stands for the scenario's name.
"""

from .scenario import Scenario, indented, module

SIGNALS = {
    "task_prerun": "args, kwargs",
    "task_postrun": "args, kwargs, retval, state",
    "task_success": "result",
    "task_failure": "args, kwargs, exception",
    "task_retry": "reason",
    "task_revoked": "terminated, expired",
}
HOOKS = {
    "before_start": "task_id, args, kwargs",
    "on_success": "retval, task_id, args, kwargs",
    "on_failure": "exc, task_id, args, kwargs, einfo",
    "on_retry": "exc, task_id, args, kwargs, einfo",
    "after_return": "status, retval, task_id, args, kwargs, einfo",
}
IMPORTS = (
    "import os",
    "import time",
    *(f"from celery import {name}" for name in ("Task", "current_task", "shared_task")),
    *(f"from celery.exceptions import {name}" for name in ("Ignore", "MaxRetriesExceededError")),
    *(f"from celery.signals import {name}" for name in SIGNALS),
    "from journal import note",
    "from main import app",
    *(f"from probe import {name}" for name in ("handled", "log", "settle", "shown")),
    *(f"from probe import {name}" for name in ("wait_for_start", "wait_until_ready")),
)
HELPERS = {
    "deliver": """
        def deliver(waiting):
            log("delivered", waiting.pop(0))
            if waiting:
                raise OSError("down")
    """,
    "try_again": """
        def try_again(task):
            if task.request.retries < 1:
                raise task.retry(countdown=0)
    """,
    "report": """
        def report(task):
            task.update_state(state="HALF", meta={"name": task.name})
            own = task.AsyncResult(task.request.id)
            log("reported", own.state, shown(own.info))
    """,
}
BODIES = {
    "returns": "return [items, label]",
    "raises": 'raise ValueError("deliberate")',
    "raises a retried error": 'raise OSError("down")',
    "ignores": "raise Ignore()",
    "retries once": """
        if not self.request.retries:
            raise self.retry(exc=OSError("down"), countdown=0)
        return self.request.retries
    """,
    "retries in vain": "raise self.retry(countdown=0)",
    "retries with its own limit": 'self.retry(exc=KeyError("k"), countdown=0, max_retries=1)',
    "retries with new arguments": """
        if label != "new":
            raise self.retry(args=[[9]], kwargs={"label": "new"}, countdown=0)
    """,
    "retries without raising": """
        if not self.request.retries:
            self.retry(countdown=0, throw=False)
            log("went on")
    """,
    "gives up": """
        try:
            self.retry(countdown=0)
        except MaxRetriesExceededError:
            return "gave up"
    """,
    "catches its retry": """
        try:
            if not self.request.retries:
                self.retry(countdown=0)
        except Exception as error:
            log("caught", shown(error))
            raise
    """,
    "retries after a helper changed the arguments": """
        try:
            deliver(items)
        except OSError as error:
            raise self.retry(exc=error, countdown=0)
    """,
    "fails after a helper changed the arguments": "deliver(items)",
    "retries in a helper": "try_again(self)",
    "reports in a helper": "report(self)",
    "reports": """
        self.update_state(state="HALF", meta={"done": 1})
        self.update_state(meta={"done": 2})
        own = app.AsyncResult(self.request.id)
        log("reported", own.state, shown(own.info))
    """,
    "reads its state": 'log("state", app.AsyncResult(self.request.id).state)',
    "reads its request": """
        request = self.request
        log(request.args, request.kwargs, request.retries, request.called_directly)
        log(request.is_eager, request.id is None, str(request.hostname).startswith("gpu@"))
    """,
    "reads its place": """
        request = self.request
        log(request.root_id == request.id, request.parent_id, request.group, request.task)
    """,
    "reads its options": "log(self.name, self.max_retries, self.default_retry_delay)",
    "reads the current task": "log(current_task.name, current_task.request.retries)",
}
TERMINATED = """
    try:
        note("@N")
        time.sleep(600)
    finally:
        log("cleaned up")
"""
OPTIONS = {
    "name": '"named_@N"',
    "max_retries": "2",
    "acks_late": "True",
    "track_started": "True",
    "ignore_result": "True",
    "time_limit": "900",
    "rate_limit": '"1000/s"',
    "priority": "3",
}
AUTOMATIC = {"autoretry_for": "(OSError,)", "default_retry_delay": "0"}
METHODS = {
    "__call__": """
        def __call__(self, *args, **kwargs):
            log("call", args, kwargs)
            return super().__call__(*args, **kwargs)
    """,
    "apply_async": """
        def apply_async(self, args=None, kwargs=None, **options):
            log("apply_async", args, kwargs or {})
            return super().apply_async(args, kwargs, **options)
    """,
}
CALLS = {
    "delay": 'work.delay([1, 2], label="a")',
    "options": 'work.apply_async(([1, 2],), {"label": "a"}, countdown=0, expires=900)',
    "an id": 'work.apply_async([[1, 2]], task_id="id-@N")',
    "a signature": "work.s([1, 2]).set(priority=3).delay()",
    "send_task": "app.send_task(work.name, [[1, 2]])",
    "apply": "work.apply([[1, 2]])",
    "a signature from another file": 'prepared().apply_async(kwargs={"label": "b"})',
    "the task in another file": "send(work)",
}
SHARED = {
    "prepared": "def prepared():\n    return work.s([1, 2])",
    "send": "def send(task):\n    return task.apply_async(args=[[1, 2]])",
    "read": "def read(result):\n    return [result.state, shown(result.result), result.ready()]",
}
READS = {
    "its handle": "return [result.state, shown(result.result), result.ready()]",
    "its id": "found = app.AsyncResult(result.id)\nreturn [found.status, shown(found.info)]",
    "another file": "return read(result)",
}
REVOCATIONS = {
    "revoked while it waits": """
        result = work.apply_async([[1, 2]], countdown=3600)
        result.revoke()
        wait_until_ready(result.id)
    """,
    "terminated": """
        result = work.delay([1, 2])
        wait_for_start("@N")
        app.control.revoke(result.id, terminate=True)
        wait_until_ready(result.id)
    """,
}
RARE = {
    *("after_return", "apply_async", "task_revoked", "ignores", "retries with new arguments"),
    *("computed", "unpacked"),
}
"""Features that often hold the last step back. They are drawn a third as often."""


class _Choices:
    """Draws features, and remembers their names."""

    def __init__(self, random):
        self._random, self.features = random, []

    def one(self, topic, names):
        (name,) = self._random.choices(list(names), list(map(_weight, names)))
        self.features.append(f"{topic}: {name}")
        return name

    def some(self, topic, names, chance):
        chosen = [name for name in names if self.happens(chance * _weight(name))]
        self.features += [f"{topic}: {name}" for name in chosen]
        return chosen

    def happens(self, chance):
        return self._random.random() < chance


def _weight(feature):
    return 1 / 3 if feature in RARE else 1


def task_scenario(name, random):
    draw = _Choices(random)
    revocation = draw.one("call", REVOCATIONS) if draw.happens(0.1) else None
    body = TERMINATED if revocation == "terminated" else BODIES[draw.one("body", BODIES)]
    options = {key: OPTIONS[key] for key in draw.some("option", OPTIONS, 0.12)}
    chance = 1 if body == "deliver(items)" else 0.3 if "retry" in body or "OSError" in body else 0.1
    if draw.some("retry", ["automatic"], chance):
        options |= AUTOMATIC
    base = _base_class(draw, options) if draw.happens(0.45) else ""
    task = _task(draw, body, options | ({"base": "Base"} if base else {}))
    signals = draw.some("signal", SIGNALS, 0.4) if draw.happens(0.35) else ()
    # After send_task, Celery 5.6 applies a task's ignore_result only to its retries.
    calls = [each for each in CALLS if each != "send_task" or "ignore_result" not in options]
    start = REVOCATIONS.get(revocation) or f"result = {CALLS[draw.one('call', calls)]}"
    run = "\n".join(map(indented, (start, "settle()", READS[draw.one("read by", READS)])))
    definitions = {
        "helpers": {key: code for key, code in HELPERS.items() if f"{key}(" in body},
        "bases": {"Base": base} if base else {},
        "tasks": {"work": task} | {f"on_{each}": _handler(each) for each in signals},
        "shared": {key: code for key, code in SHARED.items() if f" {key}(" in run},
        "caller": {"run": f"def run():\n{run}"},
    }
    imports, files = list(IMPORTS), {}
    for stem, members in definitions.items():
        if members:
            files[f"{stem}_{name}.py"] = module(imports, *members.values()).replace("@N", name)
            imports += [f"from {stem}_{name} import {each}" for each in members]
    return Scenario(name, draw.features, files)


def _task(draw, body, options):
    is_bound = "self" in body or draw.happens(0.3)
    keywords, constants = [f"{key}={value}" for key, value in options.items()], ""
    spelling = draw.one("options", ["literal", "computed", "unpacked"]) if options else None
    if spelling == "computed":
        constants = f"def option(name):\n    return dict({', '.join(keywords)})[name]\n\n\n"
        keywords = ["base=Base" if key == "base" else f'{key}=option("{key}")' for key in options]
    elif spelling == "unpacked":
        constants, keywords = f"OPTIONS = dict({', '.join(keywords)})\n\n\n", ["**OPTIONS"]
    arguments = ", ".join(["bind=True"] * is_bound + keywords)
    return (
        f"{constants}@{draw.one('decorator', ['app.task', 'shared_task'])}({arguments})\n"
        f"def work({'self, ' * is_bound}items, label=None):\n"
        f'    log("run", items, label)\n{indented(body)}'
    )


def _base_class(draw, options):
    """May take the retry options out of ``options``, as class attributes."""
    parent = draw.one("base", ["Task", "app.Task"])
    members = ['"""A base class."""']
    if draw.some("base", ["retry attributes"], 0.3):
        inherited = options.keys() & {"max_retries", *AUTOMATIC}
        members += [f"{key} = {options.pop(key)}" for key in sorted(inherited)]
    members += [METHODS[each] for each in draw.some("base", METHODS, 0.2)]
    members += [
        f"def {hook}(self, {HOOKS[hook]}):\n{_report(hook, HOOKS[hook])}\n"
        f"    super().{hook}({HOOKS[hook]})"
        for hook in draw.some("hook", HOOKS, 0.35)
    ]
    return f"class Base({parent}):\n" + "\n\n".join(map(indented, members))


def _handler(signal):
    return (
        f"@{signal}.connect(sender=work)\n"
        f"def on_{signal}(sender, {SIGNALS[signal]}, **others):\n{_report(signal, SIGNALS[signal])}"
    )


def _report(name, parameters):
    values = [f"shown({x})" for x in parameters.split(", ") if x not in ("task_id", "einfo")]
    if name in ("on_failure", "task_failure", "task_retry"):
        values.append("handled()")
    return f'    log("{name}", {", ".join(values)})'
