"""The Redis transport on a server whose ACL denies scripting."""

from __future__ import annotations

import pytest

from taskmq.testing.conformance import cases
from taskmq.transports.redis.watch import CAPABILITIES


@pytest.mark.parametrize("case", cases(CAPABILITIES), ids=str)
def test_redis_without_lua(case, conform, redis_without_lua_server):
    conform(case, f"{redis_without_lua_server.url}?namespace={{case}}")
