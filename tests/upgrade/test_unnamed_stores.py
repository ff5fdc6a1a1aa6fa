"""The jobs that a release kept in a store of its own choice run once that store is named."""

import pytest
from tests.upgrade.releases import FIRST, LAST, PROGRAMS, RELEASES, migrate, python

pytestmark = [pytest.mark.integration, pytest.mark.no_cover]

PLACES = {
    "file": ("rabbitmq", "rpc://", "auto", None),
    "native-file": ("rabbitmq", "rpc://", "native", None),
    "redis-backend": ("rabbitmq", "{}", "native", "redis"),
    "database-backend": ("rabbitmq", "db+{}", "native", "sqlite"),
    "database-broker": ("sqla+{}", "rpc://", "native", "sqlite"),
    "redis-broker": ("redis", "rpc://", "native", None),
    "redis-without-lua": ("redis_without_lua", "rpc://", "native", None),
}
"""The broker, the result backend, ``taskmq_wire``, and the server for ``{}`` and ``state``."""
IN_CI = {(LAST, "file"), (LAST, "redis-backend")}
CASES = [
    pytest.param(release, place, marks=() if (release, place) in IN_CI else pytest.mark.extended)
    for release in RELEASES
    for place in PLACES
    if release != FIRST or place not in ("redis-without-lua", "database-backend")  # it refused them
]


def upgrade(source, folder, **variables):
    variables = {"PREFIX": "", "STATE": "", "XDG_STATE_HOME": str(folder / "state"), **variables}
    python(PROGRAMS / "unnamed_store.py", "write", source=source, cwd=folder, **variables)
    migrate(variables["STATE"])
    assert python(PROGRAMS / "unnamed_store.py", "drain", cwd=folder, **variables) == ""


@pytest.mark.parametrize(("release", "place"), CASES)
def test_a_worker_that_names_the_store_drains_it(source_of, url_of, tmp_path, release, place):
    broker, backend, wire, server = PLACES[place]
    state = url_of(server) if server else ""
    broker = broker.format(state) if "{}" in broker else url_of(broker)
    settings = {"BROKER": broker, "BACKEND": backend.format(state), "WIRE": wire, "STATE": state}
    upgrade(source_of(release), tmp_path, **settings)


def test_a_worker_without_the_prefix_drains_the_first_release(source_of, redis_url, tmp_path):
    settings = {"BROKER": redis_url, "BACKEND": "rpc://", "WIRE": "auto", "PREFIX": "shop:"}
    upgrade(source_of(FIRST), tmp_path, **settings)
