"""The jobs that 0.6.0 left in the outbox tables of tenants are sent after ``migrate_schemas``."""

import pytest
from tests.upgrade.releases import PROGRAMS, python

pytestmark = [pytest.mark.integration, pytest.mark.no_cover]


@pytest.mark.extended_cases("tenant", "both")
@pytest.mark.parametrize("place", ["shared", "tenant", "both"])
def test_the_rows_of_tenants_move_to_one_table(source_of, postgres_url, tmp_path, place):
    old = source_of("a822e66")
    for action, source in (("write", old), ("migrate", ""), ("deploy", old), ("drain", "")):
        program = PROGRAMS / "django_tenant_outboxes.py"
        python(program, action, postgres_url, place, source=source, cwd=tmp_path)
