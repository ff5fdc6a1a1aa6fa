"""The Redis transport on a server whose ACL denies scripting."""

from __future__ import annotations

import pytest
from tests import services

from taskmq.testing.conformance import cases
from taskmq.transports.redis.watch import CAPABILITIES


@pytest.fixture(scope="module")
def server():
    with services.Redis() as server:
        server.cli("ACL", "SETUSER", "default", "-@scripting")
        yield server


@pytest.mark.parametrize("case", cases(CAPABILITIES), ids=str)
def test_redis_without_lua(case, conform, server):
    conform(case, f"{server.url}?namespace={{case}}")
