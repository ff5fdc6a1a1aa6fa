"""The examples of the manual run (see `pages.py`), its links resolve, and its index is complete."""

import os
import re
import shlex
from pathlib import Path

import pytest
from tests.docs.pages import DOCS, PARSERS, POSTGRES, REDIS, TOP, Page, blocks
from tests.services.ports import free_port

from celery import _state
from celery.app import builtins  # noqa: F401  # registers the built-in tasks before any page
from taskmq.cli.parser import build_parser

ALL_PAGES = sorted(DOCS.rglob("*.md"))
WITH_BLOCKS = [
    page
    for page in [TOP / "README.md", *ALL_PAGES]
    if blocks(page.read_text()) and page.parent.name != "celery"  # tests/shim/app/test_docs.py
    if page.name != "fastapi.md"  # test_service_guides.py
]
SERVERS = {POSTGRES: "postgres_url", REDIS: "redis_url"}
PORT = re.compile(r"\b(?:8000|8080|8555|9464)\b")


def name_of(page):
    return os.path.relpath(page, DOCS)


@pytest.fixture
def run_page(request, tmp_path, monkeypatch):
    """Runs a page in an empty directory, with servers and ports of its own."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    # A Celery task is shared with every app that is made later, so with other tests' apps.
    shared = set(_state._on_app_finalizers)

    def run(path, servers=SERVERS):
        code = "".join(each.text for each in blocks(path.read_text()) if each.language != "sh")
        addresses = {port: str(free_port()) for port in set(PORT.findall(code))}
        addresses["0.0.0.0"] = "127.0.0.1"  # noqa: S104  # so that nothing binds to it
        for address, fixture in servers.items():
            if address in code:
                addresses[address] = request.getfixturevalue(fixture)
        with Page(path, tmp_path, addresses) as page:
            page.run()

    yield run
    _state._on_app_finalizers.intersection_update(shared)


@pytest.mark.parametrize("path", WITH_BLOCKS, ids=name_of)
def test_the_examples_of_a_page_run(path, run_page):
    run_page(path)


def test_the_fleet_guide_also_runs_on_redis(run_page):
    run_page(DOCS / "howto/fleet.md", {POSTGRES: "redis_url"})


def test_no_code_block_has_a_language_that_nothing_checks():
    languages = {each.language for page in ALL_PAGES for each in blocks(page.read_text())}
    languages -= {"dockerfile"}  # test_service_guides.py
    assert languages <= {"python", "pycon", "console", "sql", "sh", "text", *PARSERS}


def test_the_commands_that_are_shown_without_output_are_accepted():
    """They need a job's id, a second machine or a person, so only their arguments are checked."""
    pattern = r"(?m)^(?: {4}|ExecStart=\S*/)?(?:[A-Z_]+=\S+ )*taskmq ((?:[a-z-]+ )+-.*)$"
    commands = [each for page in ALL_PAGES for each in re.findall(pattern, page.read_text())]
    assert len(commands) > 10
    for command in commands:
        build_parser().parse_args(shlex.split(command, comments=True))


LINK = re.compile(r"\]\(([^)#:]*)(#[\w-]+)?\)")


def anchors(page: Path) -> set[str]:
    """The anchors of a page's headings, as they are made on GitHub."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", each.lower()).replace(" ", "-") for each in headings}


@pytest.mark.parametrize("path", ALL_PAGES, ids=lambda path: str(path.relative_to(DOCS)))
def test_the_links_of_a_page_resolve(path: Path) -> None:
    for target, anchor in LINK.findall(path.read_text()):
        linked = (path.parent / target).resolve() if target else path
        assert linked.exists(), f"{path.name} links to {target}"
        if anchor:
            assert anchor[1:] in anchors(linked), f"{path.name} links to {target}{anchor}"


def test_the_index_and_the_navigation_list_every_page_except_the_decision_records() -> None:
    pages = {
        page.relative_to(DOCS).as_posix()
        for page in ALL_PAGES
        if page.parent.name != "adr" or page.name == "README.md"
    }
    index = {target for target, _ in LINK.findall((DOCS / "README.md").read_text())}
    topics = re.findall(r"\]\((api/[^)#]*)", (DOCS / "reference/api.md").read_text())
    navigation = re.findall(r" (\S+\.md)$", (TOP / "mkdocs.yml").read_text(), re.MULTILINE)
    assert index | {f"reference/{each}" for each in topics} == pages - {"README.md"}
    assert sorted(navigation) == sorted(pages)


def test_the_tests_that_the_readme_names_exist() -> None:
    named = re.findall(r"\[`(test_\w+)`\]\(([^)]+)\)", (TOP / "README.md").read_text())
    assert named
    for name, path in named:
        assert f"\ndef {name}(" in (TOP / path).read_text(), f"{path} lacks {name}"
