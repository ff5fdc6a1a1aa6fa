"""The process that sends a deployment's programs and reads their results.

It prints a line when all are sent, and continues when it reads one, which means that a worker is
starting. Its last line is a JSON object with the result graphs and the stored records.
"""

import json
import sys

from tests.waiting import wait_for, whole_lines

from celery import chain, chord, group
from celery.result import GroupResult

from .generating import COUNTDOWN
from .project import DEPLOYMENT, FOLDER, HIDDEN, QUEUES, app, resolved, type_name


def call_of(program, label):
    """The task name, arguments and options of a step."""
    name, step = program["name"], program["steps"][label]
    options = HIDDEN | resolved(step["call"], f"{name}-{label}-id")
    if step.get("link"):
        options["link"] = app.signature(f"{name}.link", [f"{name}-secret-link"], **HIDDEN)
    if step.get("link_error"):
        options["link_error"] = app.signature(f"{name}.errback", [f"{name}-secret-errback"])
    args = (list if "$args_as_list" in step["call"] else tuple)([f"{name}-secret-argument"])
    return f"{name}.{label}", args, {"key": f"{name}-secret-keyword"}, options


def signature_of(program, label):
    name, args, kwargs, options = call_of(program, label)
    links = {link: options.pop(link) for link in ("link", "link_error") if link in options}
    signature = app.signature(name, args, kwargs, **options)
    for link, callback in links.items():
        getattr(signature, link)(callback)
    if stamp := program["steps"][label]["call"].get("$stamp"):
        signature.stamp(**stamp)
    return signature


def send(program):
    shape = program["shape"]
    if shape == "task" and "$stamp" not in program["steps"]["a"]["call"]:
        name, args, kwargs, options = call_of(program, "a")
        if name in app.tasks:
            return app.tasks[name].apply_async(args, kwargs, **options)
        return app.send_task(name, args, kwargs, **options)
    steps = [signature_of(program, label) for label in program["steps"]]
    canvas = {
        "task": lambda: steps[0],
        "chain": lambda: chain(*steps),
        "group": lambda: group(steps),
        "chord": lambda: chord(steps[:-1], steps[-1]),
        "fan": lambda: chain(steps[0], group(steps[1:-1]), steps[-1]),
    }[shape]()
    return canvas.apply_async(**resolved(program.get("call", {}), f"{program['name']}-id"))


def count(file):
    return len(whole_lines(FOLDER / file))


def wait_until_idle():
    """Markers queue behind all other tasks of the worker's one slot. A task that ran during one
    round may have sent another, so the worker is idle after two rounds without a run."""
    quiet_rounds = 0
    while quiet_rounds < 2:
        runs, markers = count("runs"), count("markers") + len(QUEUES)
        for queue in QUEUES:
            app.send_task(
                "marker",
                queue=queue.name,
                countdown=1.5 * COUNTDOWN,
                priority=9,
                ignore_result=True,
            )
        wait_for(lambda markers=markers: count("markers") >= markers, "the markers")
        quiet_rounds = quiet_rounds + 1 if count("runs") == runs else 0


def outline(result):
    if isinstance(result, GroupResult):
        return [outline(member) for member in result.results]
    return result.id


def graph_of(result):
    """The result and its ancestors."""
    graph = []
    while result is not None:
        graph.append({"class": type_name(result), "of": outline(result)})
        result = result.parent
    return graph


def record_of(task_id):
    meta = dict(app.backend.get_task_meta(task_id, cache=False))
    children = app.AsyncResult(task_id).children
    meta["children"] = None if children is None else [outline(child) for child in children]
    meta["traceback"] = type_name(meta.get("traceback"))
    return meta


def main():
    with app.connection_for_write() as connection:
        for queue in QUEUES:
            queue(connection.default_channel).declare()
    results, seen = {}, {}
    for program in DEPLOYMENT["programs"]:
        try:
            results[program["name"]] = send(program)
        except Exception as error:
            seen[program["name"]] = {"raises": type(error).__name__}
    print("sent", flush=True)
    sys.stdin.readline()
    wait_until_idle()
    for name, result in results.items():
        seen[name] = {"graph": graph_of(result)}
    ids = {run["id"] for run in map(json.loads, whole_lines(FOLDER / "runs"))}
    ids |= {result.id for result in results.values() if not isinstance(result, GroupResult)}
    records = {task_id: record_of(task_id) for task_id in ids}
    print(json.dumps({"programs": seen, "records": records}, default=repr), flush=True)


if __name__ == "__main__":
    main()
