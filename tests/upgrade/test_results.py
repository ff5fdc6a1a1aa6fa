"""Results that 0.4.0 and 0.5.0 stored in Celery 5.7's formats, which were then the default."""

import json

import pytest
from tests.upgrade.releases import FIFTH, PROGRAMS, SIXTH, python

pytestmark = [pytest.mark.integration, pytest.mark.no_cover]

GZIP = {"result_compression": "gzip"}
SLASH = {"result_backend_transport_options": {"global_keyprefix": "shop/"}}
BACKENDS = {
    "database": ("sqlite", {}),
    "database-gzip": ("sqlite", GZIP),
    "database-pickle": ("sqlite", {"result_serializer": "pickle"}),
    "postgres": ("postgres", {}),
    "redis-gzip-prefix": ("redis", GZIP | SLASH),
}


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("release", [pytest.param(FIFTH, marks=pytest.mark.extended), SIXTH])
def test_results_stay_readable_without_a_setting(source_of, url_of, release, backend):
    server, settings = BACKENDS[backend]
    url = url_of(server)
    url = url.replace("sqlite:", "db+sqlite:").replace("postgresql:", "db+postgresql+psycopg:")
    variables = {"SETTINGS": json.dumps({"result_backend": url, **settings}), "TASKMQ_REPLACES": ""}
    python(PROGRAMS / "results.py", "write", source=source_of(release), **variables)
    assert json.loads(python(PROGRAMS / "results.py", "read", **variables)) == {
        "group": [{"total": 3}, None],
        "value": {"total": 3},
        "call": ["add", [1, 2]],
        "children": ["failed"],
        "error": "KeyError('missing')",
        "forgotten": "PENDING",
    }
