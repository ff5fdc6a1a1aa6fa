import pytest
from tests import services
from tests.servers import fresh_name


@pytest.fixture(scope="module")
def new_database(require_server):
    """Makes empty databases. The server is private, because the workers use many connections."""
    require_server(services.Postgres.program)
    with services.Postgres() as server:
        yield lambda: server.create_database(fresh_name())
