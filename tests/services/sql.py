"""Servers that speak PostgreSQL's protocol."""

from __future__ import annotations

from urllib.parse import quote

from .ports import HOST
from .programs import find_program
from .service import Service, ServiceError

USER = "postgres"


class SqlService(Service):
    """What clients reach as the superuser ``postgres``, without a password."""

    @property
    def url(self) -> str:
        return self.url_of("postgres")

    def url_of(self, database: str) -> str:
        """The URL of one database."""
        return f"postgresql://{USER}@{HOST}:{self.port}/{quote(database, safe='')}"

    def query(self, statement: str, *, database: str = "postgres") -> str:
        """What psql prints for a statement: a line for each row, fields divided by ``|``."""
        return self._psql(self.url_of(database), statement)

    def answers(self) -> bool:
        # Asks as a client does: a server that still recovers refuses. The timeout is for another
        # process that has taken the port and never replies.
        try:
            return self._psql(f"{self.url_of('postgres')}?connect_timeout=2", "SELECT 1") == "1"
        except ServiceError:
            return False

    def _psql(self, url: str, statement: str) -> str:
        flags = ["--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "-v", "ON_ERROR_STOP=1"]
        return self.run(find_program("psql"), url, *flags, "-c", statement).rstrip("\n")
