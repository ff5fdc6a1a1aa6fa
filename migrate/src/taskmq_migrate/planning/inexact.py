"""Search a project's text for uses of Celery that a converted app does not reproduce.

The rules see names that resolve to Celery, one file at a time. This finds the rest: keys in the
broker, options in templates, and uses that only differ beside a feature in another file.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from taskmq_migrate.answers import Answers, or_accept
from taskmq_migrate.edits.markers import IGNORE
from taskmq_migrate.engine import Finding
from taskmq_migrate.model import Status
from taskmq_migrate.text.kinds import kind_of

__all__ = ["features_of", "inexact_uses"]

HOOK = r"(?:after_return|before_start|on_failure|on_retry|on_success)"
RETRY_LIMIT = r"\.retry\((?:[^()]|\([^()]*\))*\bmax_retries="
FEATURES = {
    "delay": r"\.(?:delay|apply_async)\(",
    "django": r"django\.db\.backends|dj_database_url|DJANGO_SETTINGS_MODULE",
    "eager": r"(?:always_eager|ALWAYS_EAGER)\W*[=:] *(?! |False)",
    "failure hooks": r"\.retry\(|autoretry_for|on_failure",
    "handled errors": r"\bexcept\b|[Rr]aises|suppress\(|propagate=",
    "hooks": rf"def {HOOK}\([^)]*\b(?:einfo|retval|task_id)\b",
    "mocked signatures": r"""\.si?(?:["']|\.(?:assert_|call_args|call_count|called|return_v))""",
    "no chosen results": r"\A(?![\s\S]*(?:ignore_result=False|store_result=True))",
    "progress": r"\.update_state\(",
    "psycopg 3": r"""(?m)(?:^|["'])psycopg(?:\[| *[=<>~]|$)""",
    "related results": r"\.(?:children|as_tuple|get_leaf|iterdeps|_get_task_meta)\b",
    "resending": r"\.retry\(|autoretry_for|beat_schedule|BEAT_SCHEDULE|periodic_task|celery_beat",
    "result rows": r"\bTaskResult\b",
    "retry": r"\.retry\(|autoretry_for",
    "retry limit": RETRY_LIMIT,
    "revoke": r"\.revoke\b",
    "state reads": r"AsyncResult\(|\.(?:ready|successful)\(\)|\bresult\w*\.(?:info|state)\b",
    "task wrapper": r"def __call__\(",
}
QUEUE = re.compile(r"""(?:(?:queue|QUEUE)["']? *[=:] *|Queue\(\s*(?:name=)?)["']([\w.:-]+)["']""")
NOT_CODE = re.compile(
    r"(?i)(?:^|/)(?:docs?|migrations|alembic)/|(?<!requirements)\.txt$"
    r"|\.(?:adoc|css|csv|html?|ipynb|lock|log|md|mdx|po|rst|svg|xlf)$"
)


class Use(NamedTuple):
    """``pattern`` holds the last step back if the project has all ``features``."""

    rule: str
    pattern: str
    advice: str
    features: tuple[str, ...] = ()


OWN_LIMIT = "a retry's limit would not apply here; give max_retries only to the decorator"
IGNORES_RESULT = r"""(?i)ignore_result\b["'\]]*\s*[=:] *(?! |False|None)|store_result=False"""
HAS_STATE = "such a job would not stay PENDING, and other code reads states; remove this option"
PROGRESS_ROW = "progress would not reach the TaskResult row; keep it in a model of your own"
SERIALIZER = (
    r"""\.(?:apply_async|send_task)\((?:[^()]|\([^()]*\))*\bserializer=(?!["']|None)"""
    r"""| = \{[^{}]*["']serializer["']: *["'](?:msgpack|pickle|yaml)"""
)
USES = (
    Use("TMQ120", SERIALIZER, "serializer: a native job has no such option; remove it"),
    Use(
        "TMQ126",
        r"celery-task(?:set)?-meta|celery_task(?:set)?meta",
        "a converted app writes no results here; keep the ids, and read each with AsyncResult(id)",
    ),
    Use(
        "TMQ126",
        r"""_kombu\.binding|unacked_index|\(b?["']unacked["']|(?:llen|LLEN) +["'$]*celery"""
        r"""|listName:|--check-(?:single-)?keys|\.delete\(b?["']celery["']""",
        "native jobs are not in Celery's Redis keys; use app.engine.queue_length(queue)",
    ),
    Use(
        "TMQ150",
        r"""(?:-P|--pool|POOL\w*)[\s=:,"'-]*(?:\$\{\w+:?-)?(?:gevent|eventlet)\b""",
        "--pool: a native worker has no greenlets; use prefork, threads or solo",
    ),
    Use(
        "TMQ150",
        r"(?m)^ExecReload=.*HUP(?=[\s\S]*celery)|celery(?:.*|[\s\S]*^ExecReload=.*)(?:-|SIG)HUP\b",
        "SIGHUP ends a native worker; restart the worker instead of reloading it",
    ),
    Use(
        "TMQ102",
        r"(?:eager_propagates|EAGER_PROPAGATES\w*)\W*[=:] *(?! |False)",
        "eager propagation would run retries and on_failure before it raises; remove it, and "
        "call get() on the result",
        ("eager", "failure hooks"),
    ),
    Use(
        "TMQ116",
        r"def (?:apply_async|delay)\(\s*self\b(?=[\s\S]*super\(.*\)\.apply_async)",
        "native retries and schedules do not call this override; move its code to the callers",
        ("resending",),
    ),
    Use(
        "TMQ116",
        r"def after_return\(\s*self,\s*\*",
        "after_return would also be called before a retry; name its parameters",
        ("retry",),
    ),
    Use(
        "TMQ116",
        r"(?<![\w.])task\.run\(",
        "run() would include the __call__ of the task's class; call the task itself",
        ("task wrapper",),
    ),
    Use(
        "TMQ116",
        rf"(?<!super\(\))(?<!self\))\.{HOOK}\((?!\s*self\b)",
        "a native hook takes other arguments; let the task fail or succeed instead",
        ("hooks",),
    ),
    Use("TMQ122", r"autoretry_for(?::.*)? = ", OWN_LIMIT, ("retry limit",)),
    Use("TMQ122", IGNORES_RESULT, HAS_STATE, ("state reads", "no chosen results")),
    Use("TMQ122", IGNORES_RESULT, HAS_STATE, ("state reads", "progress")),
    Use(
        "TMQ122",
        r"\.update_state\([^()]*\btask_id=(?![\w.]*request\.id)",
        "only a running job takes a state; leave task_id out, and call it in that job",
    ),
    Use(
        "TMQ122",
        r"(\w+) = \S+\.apply\((?=[\s\S]*\(\1\.id\b)|\.apply\(.*(?:task_id=|\)\.id\b)",
        "the progress of an inline run could not be read by its id; call the task itself",
        ("progress", "state reads"),
    ),
    Use(
        "TMQ122",
        r"""\.update_state\([^()]*state=[\w."']*(?:SUCCESS|FAILURE)""",
        "update_state would only report progress; give it a state of your own",
    ),
    Use("TMQ122", r"\.update_state\(", PROGRESS_ROW, ("result rows",)),
    Use(
        "TMQ174",
        r"""(?:patch|setattr)[\w.]*\([^()]*[."']send_task["']""",
        "a mock of send_task would not see delay or apply_async; patch the task's apply_async",
        ("delay",),
    ),
    Use(
        "TMQ174",
        r"""(?:patch|setattr|mock).*(?:app|celery|task)(?:\.|, *["'])"""
        r"""(?:amqp|backend|connection\w*|events|loader)(?:["']|\.\w+["']|\.return_value)""",
        "a converted app would not use this mock; check the effects instead",
    ),
)
IN_TEMPLATE = Use(
    "TMQ150",
    r"(?<![\w.-])celery +(?:-\S+ +(?:\{\{.*?\}\} +|\S+ +)?)*"
    r"(?:control|events|flower|inspect|purge|status) *(?:$|[-\"'\n]|ping|active|stats)",
    "this file is not converted, and its command sees no native worker; use the taskmq command",
)
DRIVER = Use(
    "TMQ100",
    r"""(?m)(?:^|["'])psycopg2(?:-binary)?(?:\[| *[=<>~]|["'],?$|$)""",
    "the PostgreSQL store installs psycopg 3, which Django then uses in place of psycopg2; "
    f"the site should be tested with psycopg in its requirements first{or_accept('psycopg-3')}",
    ("django",),
)


def features_of(texts: Mapping[str, str]) -> frozenset[str]:
    """The `FEATURES` that the project may have, and ``queue NAME`` for each queue that it names."""
    code = "\n".join(text for path, text in texts.items() if path.endswith(".py"))
    manifests = "\n".join(text for path, text in texts.items() if "psycopg" in text)
    found = (
        name
        for name, pattern in FEATURES.items()
        if re.search(pattern, manifests if name == "psycopg 3" else code)
    )
    return frozenset({*found, *(f"queue {each}" for each in QUEUE.findall(code))})


def inexact_uses(
    texts: Mapping[str, str], features: frozenset[str], answers: Answers
) -> Iterator[Finding]:
    """``texts`` are the project's files by path."""
    asks = answers.extra == "postgres" and "psycopg-3" not in answers.accept
    uses = [*USES, *([DRIVER] if asks and "psycopg 3" not in features else [])]
    uses = [each for each in uses if features.issuperset(each.features)]
    for path, text in texts.items():
        if NOT_CODE.search(path) and not (path.endswith(".txt") and kind_of(path)):
            continue
        for use in uses if kind_of(path) or text.startswith("#!") else (*uses, IN_TEMPLATE):
            for found in re.finditer(use.pattern, text):
                number = text.count("\n", 0, found.end() - 1) + 1
                *above, line = text.split("\n")[max(number - 2, 0) : number]
                ignored = IGNORE.findall("\n".join([*above, line]))
                if not line.lstrip().startswith("#") and use.rule not in "".join(ignored):
                    yield Finding(path, number, 1, use.rule, use.advice, Status.MARKED)
