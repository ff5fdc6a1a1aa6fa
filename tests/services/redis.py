"""A private redis-server."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Mapping, Sequence
from pathlib import Path
from urllib.parse import quote

from .home import Home
from .ports import HOST
from .programs import find_program
from .service import START_SECONDS, Place, Service

NO_SCRIPTING = "user default on nopass ~* &* +@all -@scripting"
"""For `users`: an ACL that denies Lua scripts."""


class Redis(Service):
    """One redis-server.

    `options` are lines of its configuration file by name; nothing is saved unless they say so.
    `password` is that of the default user. `users` are lines of an ACL file
    (``"user app on >secret ~app:* +@all"``): with one, the default user's password and rights are
    said there too. `unix_socket` adds one, at `unix_path`. With `tls` the port accepts only TLS;
    clients verify the server against `certificate`.
    """

    program = "redis-server"

    def __init__(
        self,
        options: Mapping[str, str | int] | None = None,
        *,
        password: str | None = None,
        users: Sequence[str] = (),
        unix_socket: bool = False,
        tls: bool = False,
        home: Home | None = None,
        place: Place | None = None,
    ) -> None:
        super().__init__(home=home, place=place)
        self.options = dict(options or {})
        self.password = password
        self.users = tuple(users)
        self.unix_socket = unix_socket
        self.tls = tls

    @property
    def url(self) -> str:
        scheme = "rediss" if self.tls else "redis"
        return f"{scheme}://{self.login}{HOST}:{self.port}/0"

    @property
    def certificate(self) -> Path:
        """The self-signed certificate of a TLS server, valid for 127.0.0.1 and localhost."""
        return self.folder / "certificate.pem"

    @property
    def unix_path(self) -> Path:
        return self.folder / "socket"

    @property
    def unix_url(self) -> str:
        return f"unix://{self.login}{self.unix_path}"

    @property
    def login(self) -> str:
        """What stands before the host in a URL."""
        return "" if self.password is None else f":{quote(self.password, safe='')}@"

    @property
    def configuration(self) -> Path:
        return self.folder / "redis.conf"

    def prepare(self) -> None:
        settings: dict[str, str | int] = {
            "bind": HOST,
            "port": self.port,
            "dir": str(self.folder),
            "save": '""',
            "databases": 16,
        }
        if self.password is not None:
            settings["requirepass"] = f'"{self.password}"'
        if self.unix_socket:
            settings |= {"unixsocket": str(self.unix_path), "unixsocketperm": 777}
        if self.tls:
            settings |= self._prepare_tls()
        if self.users:
            path = self.folder / "users.acl"
            path.write_text("".join(f"{line}\n" for line in self.users))
            settings["aclfile"] = str(path)
        lines = [f"{name} {value}\n" for name, value in (settings | self.options).items()]
        self.configuration.write_text("".join(lines))

    def _prepare_tls(self) -> dict[str, str | int]:
        key = self.folder / "key.pem"
        self.run(
            find_program("openssl"),
            "req",
            "-x509",
            "-nodes",
            "-days",
            "2",
            "-subj",
            "/CN=localhost",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:prime256v1",
            "-addext",
            f"subjectAltName=IP:{HOST},DNS:localhost",
            "-keyout",
            key,
            "-out",
            self.certificate,
        )
        return {
            "port": 0,
            "tls-port": self.port,
            "tls-cert-file": str(self.certificate),
            "tls-key-file": str(key),
            "tls-ca-cert-file": str(self.certificate),
            "tls-auth-clients": "no",
        }

    def exchange(self, request: bytes, port: int) -> bytes:
        if not self.tls:
            return super().exchange(request, port)
        context = ssl.create_default_context(cafile=self.certificate)
        with (
            socket.create_connection((HOST, port), timeout=2) as plain,
            context.wrap_socket(plain, server_hostname=HOST) as connection,
        ):
            connection.sendall(request)
            return connection.recv(256)

    def command(self) -> Sequence[str | Path]:
        return [find_program(self.program), self.configuration]

    def answers(self) -> bool:
        # Who may not ask (-NOAUTH) is answered all the same; -LOADING means not yet.
        return self.exchange(b"PING\r\n", self.port).startswith((b"+PONG", b"-NO"))

    def flush(self) -> None:
        """Delete all keys. Raises `ServiceError`, also if the server needs a password."""
        with socket.create_connection((HOST, self.port), timeout=START_SECONDS) as connection:
            connection.sendall(b"FLUSHALL\r\n")
            if (reply := connection.recv(256)) != b"+OK\r\n":
                raise self._error(f"answered FLUSHALL with {reply!r}")

    def cli(self, *arguments: str | int) -> str:
        """What redis-cli prints for a command, without the line's end. Raises `ServiceError`."""
        command: list[str | Path] = [find_program("redis-cli"), "-e", "-p", str(self.port)]
        if self.password is not None:
            command += ["--no-auth-warning", "-a", self.password]
        if self.tls:
            command += ["--tls", "--cacert", self.certificate]
        return self.run(*command, *map(str, arguments)).rstrip("\n")
