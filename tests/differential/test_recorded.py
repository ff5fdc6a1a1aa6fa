"""The shim does what the real Celery did with the recorded canvases."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.real_celery import CELERY_5_6, CELERY_5_7, following

from . import recorded
from .intended import DIFFERENCES, Difference, explained
from .sides import Side, shim, shim_with_worker

pytestmark = pytest.mark.filterwarnings("ignore:task_allow_error_cb_on_chord_header=False")

SLICES = 5
IN_CI = {
    CELERY_5_6: {"redis": [3], "sqlite": [0], "postgres": [1], "rabbitmq": [2]},
    CELERY_5_7: {"redis": [4], "sqlite": [], "postgres": [], "rabbitmq": [2]},
}
"""Each canvas runs on one broker, as native jobs or as messages, for at least one release."""


@pytest.fixture(autouse=True)
def without_logs() -> Iterator[None]:
    """Many tasks fail here."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.fixture
def side(
    request: pytest.FixtureRequest, release: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Side]:
    for name, value in following(release).items():
        monkeypatch.setenv(name, value)
    if request.param == "sqlite":
        urls = (f"sqlite:///{tmp_path}/jobs.db", "rpc://")
    elif request.param == "postgres":
        urls = (request.getfixturevalue("postgres_url"), "rpc://")
    else:
        urls = tuple(request.getfixturevalue(f"{name}_url") for name in (request.param, "redis"))
    start = shim_with_worker if request.param == "rabbitmq" else shim
    with start(*urls, tmp_path) as made:
        yield made


@pytest.mark.parametrize(
    ("release", "side", "part"),
    [
        pytest.param(release, side, part, marks=() if part in parts else pytest.mark.extended)
        for release, sides in IN_CI.items()
        for side, parts in sides.items()
        for part in range(SLICES)
    ],
    indirect=["side"],
)
def test_outcomes_match_the_celery_recording(side: Side, part: int, release: str, request) -> None:
    in_messages = request.node.callspec.params["side"] in ("redis", "rabbitmq")
    found = recorded.load(release)[part::SLICES]
    ours = side.run([canvas for canvas, _ in found])
    wrong = [
        (json.dumps(canvas), theirs, outcome)
        for (canvas, theirs), outcome in zip(found, ours, strict=True)
        if explained(canvas, theirs, outcome, in_messages=in_messages) is None
    ]
    assert not wrong, f"{len(wrong)} canvases differ, such as {wrong[0]}"


def test_every_difference_occurs_and_is_explained_by_its_example(tmp_path: Path) -> None:
    celery = {json.dumps(canvas): outcome for canvas, outcome in recorded.load(CELERY_5_7)}
    with shim(f"sqlite:///{tmp_path}/jobs.db", "rpc://", tmp_path) as side:
        ours = side.run([each.example for each in DIFFERENCES])
    for difference, outcome in zip(DIFFERENCES, ours, strict=True):
        theirs = celery[json.dumps(difference.example)]
        assert difference.name in (explained(difference.example, theirs, outcome) or ())


@pytest.mark.parametrize("difference", DIFFERENCES, ids=lambda each: each.name)
def test_no_difference_explains_another_canvas(difference: Difference) -> None:
    plain = {"is": "task", "of": "keep", "tag": 1}
    assert not difference.applies(plain)
    assert explained(plain, {"get": 1}, {"get": 2}) is None
