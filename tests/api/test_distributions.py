"""What the four wheels hold: nobody who installs the engine gets a `celery` package."""

import importlib.metadata
import os
import re
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from email.message import Message
from email.parser import Parser
from functools import cache
from pathlib import Path
from zipfile import ZipFile

import pytest
from packaging.requirements import Requirement

import celery
import taskmq
from taskmq_migrate.requirements import dependencies, pins

TOP = Path(__file__).parents[2]
FOLDERS = {
    "taskmq-py": TOP / "taskmq_core",
    "taskmq-celery": TOP / "taskmq_celery",
    "celery": TOP,
    "taskmq-migrate": TOP / "migrate",
}


@dataclass(frozen=True)
class Wheel:
    """A built distribution: the files it installs, and its metadata."""

    files: list[str]
    metadata: Message
    entry_points: str

    def packages(self) -> set[str]:
        roots = {each.partition("/")[0] for each in self.files}
        return {each for each in roots if not each.endswith(".dist-info")}

    def requirements(self, extra: str = "") -> list[Requirement]:
        """What is required without any extra, or what one extra adds."""
        every = map(Requirement, self.metadata.get_all("Requires-Dist", []))
        if not extra:
            return [each for each in every if each.marker is None]
        return [each for each in every if each.marker and each.marker.evaluate({"extra": extra})]


def build(folder: Path, into: Path, **environment: str) -> Wheel:
    command = [sys.executable, "-m", "build", "--wheel", "--no-isolation", "--outdir", str(into)]
    run = subprocess.run(
        [*command, str(folder)],
        env=os.environ | environment,
        capture_output=True,
        text=True,
        timeout=50,
    )
    assert run.returncode == 0, run.stdout + run.stderr
    (path,) = into.glob("*.whl")
    with ZipFile(path) as archive:
        names = archive.namelist()
        texts = {
            name.rpartition("/")[2]: archive.read(name).decode()
            for name in names
            if name.endswith(("dist-info/METADATA", "dist-info/entry_points.txt"))
        }
    return Wheel(names, Parser().parsestr(texts["METADATA"]), texts.get("entry_points.txt", ""))


@pytest.fixture(scope="session")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Wheel]:
    """Gives the wheel of a distribution, built on first use."""

    @cache
    def built(name: str) -> Wheel:
        return build(FOLDERS[name], tmp_path_factory.mktemp(name))

    return built


@pytest.mark.parametrize(
    ("name", "packages"),
    [
        ("taskmq-py", {"taskmq"}),
        ("taskmq-celery", {"celery", "taskmq", "taskmq_celery"}),
        ("celery", {"celery", "taskmq", "taskmq_celery"}),
        ("taskmq-migrate", {"taskmq_migrate"}),
    ],
)
def test_a_wheel_holds_exactly_its_own_packages(
    wheel: Callable[[str], Wheel], name: str, packages: set[str]
) -> None:
    assert wheel(name).packages() == packages
    assert wheel(name).metadata["Requires-Python"] == ">=3.10"
    assert any(each.endswith(".dist-info/licenses/LICENSE") for each in wheel(name).files)


@pytest.mark.parametrize("name", FOLDERS)
def test_our_own_packages_are_marked_as_typed(wheel, name):
    """Celery has no marker. With one, the swap would add errors to a project's type check."""
    marked = {each.split("/")[0] for each in wheel(name).files if each.endswith("/py.typed")}
    assert marked == {each for each in wheel(name).packages() if each.startswith("taskmq")}
    assert "Typing :: Typed" in wheel(name).metadata.get_all("Classifier")


def test_each_distribution_has_its_own_description(wheel):
    assert len({wheel(name).metadata["Summary"] for name in FOLDERS}) == len(FOLDERS)
    assert len({wheel(name).metadata.get_payload() for name in FOLDERS}) == len(FOLDERS)


def test_data_files_of_the_transports_are_in_the_wheel(wheel: Callable[[str], Wheel]) -> None:
    source = FOLDERS["taskmq-py"] / "src"
    data = {
        str(path.relative_to(source))
        for pattern in ("*.sql", "*.lua")
        for path in source.rglob(pattern)
    }
    assert data <= set(wheel("taskmq-py").files)


def test_installing_the_engine_brings_no_celery(wheel: Callable[[str], Wheel]) -> None:
    engine = wheel("taskmq-py")
    assert [each.name for each in engine.requirements()] == ["msgspec"]
    assert "taskmq = taskmq.cli.main:main" in engine.entry_points
    assert "celery" not in engine.entry_points


@pytest.mark.parametrize("name", FOLDERS)
def test_no_distribution_requires_ours_from_an_index(wheel, name):
    required = {Requirement(each).name for each in wheel(name).metadata.get_all("Requires-Dist")}
    assert required.isdisjoint(FOLDERS)


def test_every_folder_that_builds_the_shim_gives_the_same_contents(wheel, tmp_path):
    def modules(built):
        return {each for each in built.files if ".dist-info/" not in each}

    top = wheel("celery")
    assert modules(wheel("taskmq-py")) < modules(top)
    assert {"gevent", "msgpack", "redis", "sqs"} <= set(top.metadata.get_all("Provides-Extra"))
    engine_extras = set(wheel("taskmq-py").metadata.get_all("Provides-Extra"))
    assert engine_extras <= set(top.metadata.get_all("Provides-Extra"))
    # Only kombu's own extra makes an installer choose a kombu that supports the pinned driver.
    for extra in ("gcpubsub", "mongodb", "msgpack", "sqlalchemy", "sqs", "yaml"):
        assert f"kombu[{extra}]" in " ".join(top.metadata.get_all("Requires-Dist"))
    assert "kombu[redis]" not in " ".join(top.metadata.get_all("Requires-Dist"))  # it moves pins
    for other in (wheel("taskmq-celery"), build(TOP / "taskmq_celery" / "provider", tmp_path)):
        assert modules(other) == modules(top)
        assert other.entry_points == top.entry_points
        assert other.metadata.get_all("Requires-Dist") == top.metadata.get_all("Requires-Dist")


def test_the_codemod_pins_what_the_wheel_provides(wheel):
    built = wheel("celery")
    assert f"=={built.metadata['Version']}" == dependencies.SHIM_VERSIONS
    everything = list(map(Requirement, built.metadata.get_all("Requires-Dist")))
    required = {each.name: each.specifier for each in everything if each.marker is None}
    assert required == pins.REQUIRED
    for extra, packages in pins.EXTRAS.items():
        chosen = [
            each for each in everything if each.marker and each.marker.evaluate({"extra": extra})
        ]
        found = {each.name.lower(): each.specifier for each in chosen}
        assert {name: found[name] for name in packages} == packages


def test_no_text_tells_users_to_install_our_names_from_an_index():
    bare_name = re.compile(r"""(pipx?3? install|(uv|poetry) add)( -\S+)* ['"]?taskmq\b""")
    patterns = ("*.md", "*/README.md", "docs/**/*.md", "*/src/**/*.py")
    paths = [path for pattern in patterns for path in TOP.glob(pattern)]
    assert [path for path in paths if bare_name.search(path.read_text())] == []


def test_the_provider_can_be_built_as_a_later_celery(tmp_path: Path) -> None:
    later = build(FOLDERS["celery"], tmp_path, TASKMQ_CELERY_VERSION="5.7.0+taskmq")
    assert later.metadata["Version"] == f"5.7.0+taskmq.{taskmq.__version__}"


def test_all_versions_agree(wheel: Callable[[str], Wheel]) -> None:
    ours = {name: wheel(name).metadata["Version"] for name in FOLDERS if name != "celery"}
    assert ours.pop("taskmq-py") == f"{taskmq.__version__}+taskmq"
    assert set(ours.values()) == {taskmq.__version__}
    provided = wheel("celery").metadata["Version"]
    assert provided == importlib.metadata.version("celery")
    assert provided == f"{celery.__version__}.{taskmq.__version__}"


def test_the_changelog_begins_with_this_version_and_its_upgrade_steps():
    headings = re.findall(r"(?m)^##+ (.*)", (TOP / "CHANGELOG.md").read_text())
    assert headings[:2] == [taskmq.__version__, "Upgrading"]
