"""The Redis transport on a server whose ACL denies scripting."""

from __future__ import annotations

import pytest

from taskmq.testing.conformance import cases
from taskmq.transports.redis.watch import CAPABILITIES, working_set

pytestmark = pytest.mark.system


@pytest.mark.parametrize("case", cases(CAPABILITIES), ids=str)
def test_redis_without_lua(case, conform, redis_without_lua_server):
    conform(case, f"{redis_without_lua_server.url}?namespace={{case}}")


GRAPHS = [case for case in cases(CAPABILITIES) if {"dependencies", "workflows"} & {*case.needs}]
SAMPLED = [
    pytest.param(case, marks=pytest.mark.extended if number % 4 else ())
    for number, case in enumerate(GRAPHS)
]


@pytest.mark.parametrize("case", SAMPLED, ids=str)
def test_with_all_edges_outside_the_record(case, conform, redis_without_lua_url, monkeypatch):
    monkeypatch.setattr(working_set, "MAX_INLINE_EDGES", 0)
    conform(case, f"{redis_without_lua_url}?namespace={{case}}")
