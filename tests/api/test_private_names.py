"""Other libraries' private names stand in one module for each library, which checks for them."""

import re
from functools import cache
from importlib.machinery import PathFinder
from pathlib import Path

import pytest
from packaging.requirements import Requirement

pytestmark = pytest.mark.unit

TOP = Path(__file__).parents[2]
SOURCES = [TOP / name / "src" for name in ("taskmq_core", "taskmq_celery", "migrate")]
KOMBU = "taskmq_celery/kombu_private.py"
MODULES = {
    KOMBU: ("kombu", "amqp"),
    "taskmq_celery/billiard_private.py": ("billiard",),
    "taskmq_celery/redis_private.py": ("redis",),
    "taskmq_celery/gevent_private.py": ("gevent",),
    "taskmq_celery/gcs_private.py": (),  # the development environment has no Google SDK
    "taskmq/base/drivers/django_private.py": ("django",),
    "taskmq/steps/queries/sqlalchemy.py": ("sqlalchemy",),
    "taskmq/transactions/openings.py": ("psycopg2",),
    "taskmq/transactions/statement_hooks.py": ("psycopg", "asyncpg", "aiosqlite"),
    "taskmq_migrate/parsing/syntax.py": ("libcst",),
}
"""Each library's module, and the packages that define its names."""
KOMBU_WRAPPERS = {
    "celery/_bridge/app/kombu_demotion.py",
    "celery/_bridge/app/kombu_filesystem.py",
    "celery/_bridge/app/kombu_older_redis.py",
    "celery/_bridge/app/kombu_without_lua.py",
    "celery/_bridge/control/memory_queues.py",
    "taskmq_celery/configuration/url_options.py",
    "taskmq_celery/wire/redis/pushes.py",
}
"""These replace methods of kombu, and may use the names that its module checks for."""
ELSEWHERE = {
    "taskmq/transports/redis/connections.py": {"_parser"},
}
"""The connection code that reads a driver's buffers."""
NOT_PRIVATE = {
    *("_asdict", "_fields", "_replace"),  # named tuples
    *("_bootstrap", "_current_frames", "_exit", "_getframe", "_run_after_forkers"),  # Python's
    *("_default_manager", "_meta"),  # documented by Django
    "_experiments",  # an option of Sentry
    *("_follows_primary", "_probe_at", "_pusher"),  # our notes on kombu's channels
    # Ours, set through vars() or setattr:
    *("_extra_defaults", "_is_settling", "_loading_pid", "_rudimentary_setup", "_scripting"),
}

NAME = r"(_[a-zA-Z]\w*)"
DEFINITION = re.compile(
    rf"(?:\bdef |\bclass |\bas ){NAME}|^\s*(?:self\.|cls\.)?{NAME}(?::| =|,)", re.MULTILINE
)
ASSIGNMENT = re.compile(rf"\.{NAME}(?=(?:, [\w.]+)*(?::[^=\n]+)? = )")
USES = [
    re.compile(rf"\b(\w*)[\])]*\.{NAME}"),
    re.compile(rf"\b(?:get|has|set)attr\(.*?(\w*)\)?, \"{NAME}\""),
    re.compile(rf"\b(\w*)\)(?:\.get\(|\[)\"{NAME}\""),
]
LIBRARY_OBJECT = re.compile(r"_?(channel|connection|mailbox|poller|producer|queryset|statement)")
"""What variables that hold another library's objects are called."""


@cache
def sources():
    return {
        path.relative_to(source).as_posix(): path.read_text()
        for source in SOURCES
        for path in source.rglob("*.py")
    }


@cache
def our_names():
    ours = (text for name, text in sources().items() if name not in {*MODULES, *KOMBU_WRAPPERS})
    text = "\n".join(ours)
    modules = {part.removesuffix(".py") for name in sources() for part in name.split("/")}
    return {*map("".join, DEFINITION.findall(text)), *ASSIGNMENT.findall(text), *modules}


def foreign_names(text):
    """The private attributes that we do not define, or that are read from a library's object."""
    code = "\n".join(line for line in text.splitlines() if "._" in line or '"_' in line)
    known = our_names() | {"".join(each) for each in DEFINITION.findall(text)}
    return {
        name
        for pattern in USES
        for owner, name in pattern.findall(code)
        if name not in known or LIBRARY_OBJECT.fullmatch(owner.lower())
    } - NOT_PRIVATE


def quoted_names(module):
    return set(re.findall(f'"{NAME}"', sources()[module]))


def test_no_other_module_uses_a_private_name_of_a_library():
    found = {}
    for name, text in sources().items():
        allowed = quoted_names(KOMBU) if name in KOMBU_WRAPPERS else ELSEWHERE.get(name, set())
        if name not in MODULES and (names := foreign_names(text) - allowed):
            found[name] = names
    assert found == {}, "use a public name, or add it to the library's module (see MODULES)"


@pytest.mark.parametrize(
    "code",
    [
        "client._not_ours()",
        "self.channel._get(queue)",
        'getattr(pool.first(), "_not_ours", None)',
        'vars(client).get("_not_ours")',
    ],
)
def test_a_private_name_is_found(code):
    assert len(foreign_names(code)) == 1


@pytest.mark.parametrize("module", [name for name in MODULES if MODULES[name]])
def test_the_installed_library_has_each_name(module):
    """Also the names of transports whose SDKs are not installed."""
    missing = quoted_names(module)
    assert missing
    for package in MODULES[module]:
        for path in Path(PathFinder.find_spec(package).origin).parent.rglob("*.py"):
            text = path.read_text() if missing else ""
            missing -= {
                name for name in missing if name in text and re.search(rf"\b{name}\b", text)
            }
    assert missing == set()


@pytest.mark.parametrize("module", MODULES)
def test_the_recommended_version_is_a_tested_one(module):
    texts = re.findall(r'"([\w-]+(?:==|<)[\d.]+)"', sources()[module])
    assert texts
    pins = (TOP / "tools/requirements-dev.lock", TOP / "compat-suite/constraints/5.7.0.txt")
    for wanted in map(Requirement, texts):
        tested = re.findall(rf"(?im)^{wanted.name}==(\S+)", "\n".join(map(Path.read_text, pins)))
        assert any(version in wanted.specifier for version in tested)
