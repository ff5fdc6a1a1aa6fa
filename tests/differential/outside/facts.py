"""Flatten the observations of a deployment to facts that can be compared.

Facts are grouped by program. A key such as ``b:request.parent_id`` names a step and a kind of fact.
Ids become the names of their steps, and times keep only their zone.
"""

import json
import re
from collections import Counter, defaultdict

from kombu import compression, serialization

from . import cipher

WHOLE = "deployment"
"""In place of a program's name, for the facts that belong to none."""
SECRETS = (
    *("argument", "keyword", "result", "error", "reason", "retry", "child", "new", "progress"),
    *("link", "errback"),
)
VARYING = {
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}": "<id>",
    r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?": "<time>",
    r'(?<="pid": )\d+': "0",
    r"gen\d+@[\w.-]+": "<origin>",
    r"datetime\.datetime\([\d, ]+": "datetime(",
}
EVENT_TYPES_ONLY = ("timestamp", "clock", "pid", "runtime", "traceback")
ENDS = ("task-succeeded", "task-failed", "task-retried")

cipher.register()


def facts_of(deployment, seen):
    facts = Facts(seen)
    _add_entries(facts, seen)
    for run in seen["runs"]:
        facts.add(run["name"], "runs", 1)
        for kind in ("request", "request_type"):
            facts.add_fields(run["name"], kind, run[kind])
    for signal in seen["signals"]:
        facts.add_fields(signal["name"], f"signal.{signal['signal']}", signal["types"])
    for call in seen["calls"]:
        facts.add_fields(call["name"], "errback", call["call"])
    _add_events(facts, seen["events"])
    _add_results(facts, seen)
    if deployment["settings"].get("task_serializer") == cipher.NAME:
        _add_readable_text(facts, deployment, seen)
    for moment, entries in (("before", []), ("after", seen["left_entries"])):
        size = sum(len(key) + len(value) for key, value in seen[moment].items())
        facts.add(WHOLE, f"bytes.{moment}", size + sum(len(entry.body) for entry in entries))
    return facts.by_program([WHOLE, *(program["name"] for program in deployment["programs"])])


class Facts:
    """Each fact is a list, with a value for each run, event or entry."""

    def __init__(self, seen):
        self._facts = defaultdict(lambda: defaultdict(list))
        self.names = {}
        """The task name of each id. A replacement has the id of the task that it replaces."""
        for entry in seen["entries"]:
            if "id" in entry.headers and "task" in entry.headers:
                self.names[entry.headers["id"]] = entry.headers["task"]
        for run in seen["runs"]:
            self.names.setdefault(run["id"], run["name"])

    def add(self, name, kind, value):
        program, _, step = name.partition(".")
        self._facts[program][f"{step}:{kind}"].append(value)

    def add_fields(self, name, kind, fields):
        for field, value in fields.items():
            if isinstance(value, dict) and field in ("delivery_info", "headers"):
                self.add_fields(name, f"{kind}.{field}", value)
            else:
                self.add(name, f"{kind}.{field}", value)

    def by_program(self, programs):
        text = json.dumps({name: self._facts[name] for name in programs}, default=repr)
        text = re.sub(r"[0-9a-f-]{36}", lambda id: self._label(id[0]), text)
        for pattern, placeholder in VARYING.items():
            text = re.sub(pattern, placeholder, text)
        return json.loads(text)

    def _label(self, task_id):
        return f"<{self.names[task_id].partition('.')[2]}>" if task_id in self.names else task_id


def _add_entries(facts, seen):
    for entry in seen["entries"]:
        name = entry.headers.get("task") or WHOLE
        facts.add(name, "entry.queue", entry.queue)
        if name != WHOLE:
            properties = {**entry.properties}
            properties.pop("delivery_tag", None)
            if str(properties.get("app_id")).startswith("taskmq;sent_at="):  # the send time
                del properties["app_id"]
            if "expiration" in properties:  # milliseconds from the moment of sending
                properties["expiration"] = round(float(properties["expiration"]), -5)
            facts.add_fields(name, "entry.header", entry.headers)
            facts.add_fields(name, "entry.property", properties)
            facts.add(name, "entry.body", _body_of(entry))
    for entry in seen["left_entries"]:
        facts.add(entry.headers.get("task") or WHOLE, "left_entry.queue", entry.queue)


def _body_of(entry):
    """The arguments, and the names of the tasks that the message carries."""
    content_type, encoding = entry.properties["content_type"], entry.properties["content_encoding"]
    try:
        method = entry.headers.get("compression")
        body = compression.decompress(entry.body, method) if method else entry.body
        args, kwargs, embed = serialization.loads(body, content_type, encoding, [content_type])
    except Exception:  # each codec has errors of its own
        return "<unreadable>"
    carried = {key: re.findall(r"'(p\d+\.\w+)'", repr(_plain(each))) for key, each in embed.items()}
    return [args, kwargs, carried]


def _plain(value):
    if isinstance(value, dict):
        return [_plain(value[key]) for key in sorted(value)]
    return [_plain(each) for each in value] if isinstance(value, (list, tuple)) else value


def _add_events(facts, events):
    by_task = defaultdict(list)
    names = {event["uuid"]: event["name"] for event in events if "name" in event} | facts.names
    for event in events:
        if event.get("uuid") in names:
            by_task[names[event["uuid"]]].append(event)
    for name, own in by_task.items():
        # The caller's and the worker's task-sent travel over different connections.
        for event in sorted(
            own, key=lambda event: (event.get("retries") or 0, event.get("name", ""))
        ):
            fields = {**event}
            for field in fields.keys() & EVENT_TYPES_ONLY:
                fields[field] = type(fields[field]).__name__
            facts.add(name, f"event.{fields.pop('type')}", 1)
            facts.add_fields(name, f"event.{event['type']}", fields)
        # Celery itself sends task-sent and custom events outside the worker's order.
        ordered = [event for event in own if event["type"] not in ("task-sent", "task-progress")]
        facts.add(name, "event_order.arrival", _is_causal(ordered))
        facts.add(name, "event_order.clock", _is_causal(sorted(ordered, key=lambda e: e["clock"])))


def _is_causal(events):
    """Whether each attempt is received before it starts, and starts before it ends."""
    count = Counter()
    for event in events:
        count["end" if event["type"] in ENDS else event["type"]] += 1
        if not count["task-received"] >= count["task-started"] >= count["end"]:
            return False
    return True


def _add_results(facts, seen):
    for name, program in seen["programs"].items():
        facts.add_fields(name, "result", program)
        last = program.get("graph", [{}])[0].get("of")
        if isinstance(last, str) and last not in facts.names:  # it never ran
            facts.add(name, "unrun_status", seen["records"][last]["status"])
    for task_id, record in seen["records"].items():
        if task_id in facts.names:
            facts.add_fields(facts.names[task_id], "record", record)


def _add_readable_text(facts, deployment, seen):
    stored = [*seen["before"].values(), *seen["after"].values()]
    stored += [entry.body + repr(entry.headers).encode() for entry in seen["entries"]]
    data = b"\0".join(stored)
    for program in deployment["programs"]:
        for secret in SECRETS:
            if cipher.is_readable(f"{program['name']}-secret-{secret}", data):
                facts.add(program["name"], f"readable.{secret}", True)
