"""Replacing the PostgreSQL functions of a released store breaks neither old nor new programs."""

import pytest
from tests.upgrade.releases import PROGRAMS, RELEASES, python

from taskmq.transports.postgres.options import parse
from taskmq.transports.postgres.schema import migrate_schema

pytestmark = [pytest.mark.integration, pytest.mark.no_cover]


@pytest.mark.parametrize("release", RELEASES)
def test_a_released_program_works_on_the_replaced_functions(source_of, postgres_url, release):
    python(PROGRAMS / "store.py", "write", postgres_url, source=source_of(release))
    _, _, replaced = migrate_schema(parse(postgres_url))
    assert "functions/base.sql" in replaced
    assert migrate_schema(parse(postgres_url), check_only=True)[2] == []
    assert python(PROGRAMS / "store.py", "drain", postgres_url, source=source_of(release)) == ""
