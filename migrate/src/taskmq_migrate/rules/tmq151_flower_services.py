"""Flower's image and configuration file. TMQ150 converts its command."""

from __future__ import annotations

import re
from collections.abc import Iterator

from taskmq_migrate.model import Example, Kind, Page, Safety, Site, Span
from taskmq_migrate.parsing.document import Document
from taskmq_migrate.rule import TextRule

IMAGE = re.compile(r"(?m)^[^#\r\n]*?\b(?P<image>mher/flower)\b")
SETTING = re.compile(r"(?m)^(?:address|auth|auth_provider|basic_auth|port|url_prefix)\s*=")
OWN_IMAGE = "run `taskmq web` from the project's own image, with the worker's variables"
CONFIG = "taskmq web does not read this file; pass its settings as options, then delete it"


class FlowerServices(TextRule):
    id = "TMQ151"
    title = "Flower's image and configuration file are marked"
    safety = Safety.REPORT_ONLY
    kinds = frozenset({Kind.YAML, Kind.DOCKERFILE, Kind.PYTHON})
    words = ("mher/flower", "basic_auth", "auth_provider", "oauth2_", "url_prefix =", "Celery")
    page = Page(
        why="Flower reads Celery's events, which native workers do not send. taskmq web imports "
        "the app, so it needs the worker's image.",
        risk="The dashboard has other pages and another API than Flower.",
        examples=(
            Example(
                "compose.yml",
                after=f"ui:\n  # TODO(taskmq-migrate TMQ151): {OWN_IMAGE}\n  image: mher/flower\n",
            ),
            Example(
                "Dockerfile",
                after=f"# TODO(taskmq-migrate TMQ151): {OWN_IMAGE}\nFROM mher/flower\n",
            ),
            Example(
                "flowerconfig.py",
                after=f"# TODO(taskmq-migrate TMQ151): {CONFIG}\nbasic_auth = USERS\n",
            ),
        ),
    )

    def sites(self, file: Document) -> Iterator[Site]:
        if file.kind is Kind.PYTHON:
            if file.path.endswith("flowerconfig.py") and (setting := SETTING.search(file.text)):
                yield file.mark(Span(*setting.span()), CONFIG)
            return
        for found in IMAGE.finditer(file.text) if "mher/flower" in file.text else ():
            yield file.mark(Span(*found.span("image")), OWN_IMAGE)


RULE = FlowerServices()
