"""The architecture: import contracts, and what each distribution may need from outside."""

import ast
import os
import re
import shutil
import subprocess
import sys
from importlib.metadata import files, requires
from pathlib import Path

import grimp
import pytest
from packaging.requirements import Requirement

TOP = Path(__file__).parents[2]


PLANTED = [
    ("distributions", "taskmq_celery/planted.py", "import celery"),
    ("surface", "celery/planted.py", "import taskmq.errors"),
    ("seams", "celery/_bridge/planted.py", "import celery.app.base"),
    ("adapters", "taskmq/planted.py", "from taskmq.transports import memory"),
    ("adapters", "taskmq_celery/planted.py", "import taskmq.transports.sqlite"),
    ("frontend", "celery/_bridge/planted.py", "import taskmq.worker"),
    ("frontend", "taskmq_celery/planted.py", "import taskmq.tasks.binding"),
    ("frontend", "taskmq/compat/planted.py", "import taskmq.app"),
    ("engine-alone", "taskmq/planted.py", "import celery.states"),
    ("engine-alone", "taskmq/planted.py", "from kombu import Queue"),
    ("codemod-alone", "taskmq_migrate/planted.py", "from celery import Celery"),
    ("codemod-alone", "taskmq_migrate/planted.py", "import taskmq"),
    ("no-codemod", "celery/planted.py", "import taskmq_migrate"),
    ("no-pickle", "taskmq/planted.py", "import pickle"),
    ("no-pickle", "taskmq/planted.py", "from marshal import loads"),
    ("engine-layers", "taskmq/errors.py", "import taskmq.config"),
    ("engine-layers", "taskmq/base/planted.py", "import taskmq.jobs.ids"),
    ("engine-layers", "taskmq/client/planted.py", "import taskmq.execution"),
    ("task-layers", "taskmq/steps/planted.py", "import taskmq.tasks.context"),
    ("engine-layers", "taskmq/config.py", "import taskmq.app"),
    ("engine-layers", "taskmq/tasks/context.py", "import taskmq.worker"),
    ("engine-layers", "taskmq/app.py", "import taskmq.pools"),
    ("engine-layers", "taskmq/worker/planted.py", "import taskmq.cli"),
    ("engine-layers", "taskmq/planted.py", "# a module without a layer"),
    ("transports", "taskmq/transports/sqlite/planted.py", "import taskmq.transports.amqp"),
    ("transports", "taskmq/transports/planted.py", "# a module without a layer"),
    ("pools", "taskmq/pools/solo.py", "import taskmq.pools.threads"),
    ("codemod-layers", "taskmq_migrate/index/facts.py", "import taskmq_migrate.parsing.pythonfile"),
    ("codemod-layers", "taskmq_migrate/text/kinds.py", "import taskmq_migrate.text.editing"),
    ("codemod-packages", "taskmq_migrate/planted.py", "# a module without a layer"),
]


def lint_imports(sources: Path) -> subprocess.CompletedProcess[str]:
    linter = Path(sys.executable).with_name("lint-imports")
    return subprocess.run(
        [linter, "--no-logo", "--no-cache"],
        cwd=TOP,
        env=os.environ | {"PYTHONPATH": str(sources), "COLUMNS": "500"},
        capture_output=True,
        text=True,
        timeout=60,
    )


@pytest.fixture(scope="module")
def broken_contracts(tmp_path_factory):
    """The report of each broken contract, by id, for a copy of the source with all of `PLANTED`."""
    copy = tmp_path_factory.mktemp("sources")
    for folder in ("taskmq_core", "taskmq_celery", "migrate"):
        skipped = shutil.ignore_patterns("__pycache__")
        shutil.copytree(TOP / folder / "src", copy, dirs_exist_ok=True, ignore=skipped)
    for _, file, line in PLANTED:
        with (copy / file).open("a") as module:
            print(line, file=module)
    run = lint_imports(sources=copy)
    assert run.returncode == 1, run.stdout + run.stderr
    names = dict(re.findall(r'id = "(.+)"\nname = "(.+)"', (TOP / "pyproject.toml").read_text()))
    reports = dict(re.findall(r"(?s)\n([^\n]+)\n-+\n(.*?)(?=\n[^\n]+\n---|$)", run.stdout))
    return {contract: reports.get(name, "") for contract, name in names.items()}


@pytest.mark.extended
@pytest.mark.parametrize(("contract", "file", "line"), PLANTED)
def test_a_planted_import_breaks_its_contract(broken_contracts, contract, file, line):
    module = file.removesuffix(".py").replace("/", ".")
    if line.startswith("#"):
        assert f"- {module}\n" in broken_contracts[contract]
    else:
        assert f"{module} -> {line.split()[1]}" in broken_contracts[contract]


def test_every_module_in_an_ordered_package_of_the_codemod_has_a_layer():
    contract = (TOP / "pyproject.toml").read_text().split('id = "codemod-layers"')[1]
    listed = set(re.findall(r"(\w+)\.(\w+)", contract.split("\n\n")[0]))
    source = TOP / "migrate" / "src" / "taskmq_migrate"
    assert listed
    assert listed == {
        (package, path.stem)
        for package, _ in listed
        for path in (source / package).glob("[!_]*.py")
    }


def third_party_imports(package: str, *, outside: tuple[str, ...] = ()) -> set[str]:
    """Top-level names from other distributions that a package's modules import."""
    graph = grimp.build_graph(package, include_external_packages=True, cache_dir=None)
    modules = {
        each
        for each in graph.find_descendants(package) | {package}
        if not any(each == skipped or each.startswith(f"{skipped}.") for skipped in outside)
    }
    imported = {name for each in modules for name in graph.find_modules_directly_imported_by(each)}
    roots = {name.partition(".")[0] for name in imported}
    if "typing_extensions" in roots and not imports_at_run_time(package, "typing_extensions"):
        roots.remove("typing_extensions")  # Type checkers bring their own copy.
    return roots - {package} - sys.stdlib_module_names


def imports_at_run_time(package: str, name: str) -> bool:
    graph = grimp.build_graph(
        package, include_external_packages=True, exclude_type_checking_imports=True, cache_dir=None
    )
    return name in graph.modules


def test_the_engine_imports_only_msgspec_outside_its_adapters_and_edges() -> None:
    adapters_and_edges = (
        "taskmq.base.celery.start_method",
        "taskmq.cli.web",
        "taskmq.codec.pydantic_adapters",
        "taskmq.integrations",
        "taskmq.observability",
        "taskmq.steps.queries.django",
        "taskmq.steps.queries.sqlalchemy",
        "taskmq.testing.pytest_plugin",
        "taskmq.transactions.django",
        "taskmq.transactions.django_connections",
        "taskmq.transactions.django_tests",
        "taskmq.transactions.sqlalchemy",
        "taskmq.transport.documents.progress",
        "taskmq.transports.amqp",
        "taskmq.transports.encryption.cipher",
        "taskmq.transports.postgres",
        "taskmq.transports.redis",
        "taskmq.web",
    )
    assert third_party_imports("taskmq", outside=adapters_and_edges) <= {"msgspec", *NEW_STDLIB}


NEW_STDLIB = ("annotationlib",)  # Python 3.14
WITH_EXTRAS = (
    "celery._bridge.app.kombu_demotion",
    "celery._bridge.app.kombu_older_redis",
    "celery.backends.database",
    "celery.backends.redis",
    "celery.backends.redis_cluster_client",
    "celery.concurrency.gevent",
    "celery.contrib.django",
    "celery.contrib.pytest",
    "celery.contrib.sphinx",
    "celery.fixups.django",
    "celery.security",
)
"""Modules for those who have another package, which they import."""
OPTIONAL = {"objgraph"}
"""Imported only by the control command of that name."""
WITH_DRIVERS = (
    "celery._bridge.tracing",
    "taskmq_celery.wire.broker.drivers.kafka",
    "taskmq_celery.wire.broker.drivers.pubsub",
    "taskmq_celery.wire.broker.drivers.redis",
    "taskmq_celery.wire.broker.drivers.servicebus",
    "taskmq_celery.wire.broker.drivers.sql",
    "taskmq_celery.wire.broker.drivers.sqs",
    "taskmq_celery.wire.broker.drivers.sqs_queue",
    "taskmq_celery.wire.broker.stores",
    "taskmq_celery.wire.redis",
    "taskmq_celery.wire.scripting",
)
"""Modules that import a client library only when the broker or store needs it."""


def test_every_module_listed_as_needing_an_extra_needs_it() -> None:
    without = third_party_imports("celery", outside=WITH_EXTRAS)
    assert without < third_party_imports("celery")
    for module in WITH_EXTRAS:
        others = tuple(each for each in WITH_EXTRAS if each != module)
        assert third_party_imports("celery", outside=others) > without, module


@pytest.mark.parametrize(
    ("package", "distribution"),
    [
        ("celery", "taskmq-celery"),
        ("taskmq_celery", "taskmq-celery"),
        ("taskmq_migrate", "taskmq-migrate"),
    ],
)
def test_a_package_imports_only_what_its_distribution_requires(
    package: str, distribution: str
) -> None:
    ours = {"celery", "taskmq", "taskmq_celery"}
    required = {
        requirement.name
        for requirement in map(Requirement, requires(distribution) or [])
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""})
    }
    provided = {
        file.parts[0].removesuffix(".py") for name in required for file in files(name) or []
    }
    imported = third_party_imports(package, outside=WITH_EXTRAS + WITH_DRIVERS)
    assert imported - ours - OPTIONAL <= provided


@pytest.mark.parametrize("package", ["celery", "taskmq", "taskmq_celery", "taskmq_migrate"])
def test_a_module_with_a_leading_underscore_is_imported_by_its_own_package_only(
    package: str,
) -> None:
    graph = grimp.build_graph("celery", "taskmq", "taskmq_celery", "taskmq_migrate", cache_dir=None)
    private = {
        module: module.rpartition("._")[0]
        for module in graph.find_descendants(package)
        if "._" in module and ".__" not in module
    }
    strangers = {
        (importer, module)
        for module, owner in private.items()
        for importer in graph.find_modules_that_directly_import(module)
        if importer != owner and not importer.startswith(f"{owner}.")
    }
    assert strangers == set()


def test_no_module_reads_annotations_directly():
    """Python 3.14 evaluates them then, and may raise. Use `signatures.annotations_of`."""
    sources = {path: path.read_text() for path in TOP.glob("taskmq_*/src/**/*.py")}
    reads = [
        f"{path}:{node.lineno}"
        for path, source in sources.items()
        if "__annotations__" in source
        for node in ast.walk(ast.parse(source))
        if isinstance(node, (ast.Attribute, ast.Call))
        and not isinstance(getattr(node, "ctx", None), ast.Store)
        and re.search(r"\.__annotations__$|^(get|has)attr\(.*'__annotations__'", ast.unparse(node))
    ]
    assert sources
    assert reads == []
