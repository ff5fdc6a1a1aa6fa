"""A proxy that gives a real Redis the restrictions of another server."""

from __future__ import annotations

import contextlib
import hashlib
import socket
import socketserver
import threading
from collections.abc import Callable
from typing import BinaryIO

from .ports import HOST
from .redis import Redis

Command = list[bytes]

ADDED_IN_6_2 = (
    "BLMOVE",
    "COPY",
    "GETDEL",
    "GETEX",
    "HRANDFIELD",
    "LMOVE",
    "SMISMEMBER",
    "XAUTOCLAIM",
    "ZDIFF",
    "ZINTER",
    "ZMSCORE",
    "ZRANDMEMBER",
    "ZRANGESTORE",
    "ZUNION",
)
ADDED_IN_7 = ("BLMPOP", "BZMPOP", "EVALSHA_RO", "EVAL_RO", "EXPIRETIME", "LMPOP", "ZMPOP")
OPTIONS_IN_6_2 = {
    "SET": ("EXAT", "GET", "PXAT"),
    "XPENDING": ("IDLE",),
    "XTRIM": ("LIMIT", "MINID"),
    "ZADD": ("GT", "LT"),
    "ZRANGE": ("BYLEX", "BYSCORE", "LIMIT", "REV"),
}

CHECKED_CALLS = """
local server = redis
local function checked(run, is_fatal)
  return function(...)
    local problem = problem_of({...})
    if not problem then return run(...) end
    if is_fatal then error({err = problem}) end
    return {err = problem}
  end
end
local redis = setmetatable({call = checked(server.call, true), pcall = checked(server.pcall)},
  {__index = server})
"""
UNDECLARED_KEYS = """
local function problem_of(words)
  local name = words[1]:upper()
  if name == 'TIME' or name == 'PUBLISH' or name == 'SELECT' then return end
  for _, key in ipairs(KEYS) do if key == words[2] then return end end
  return 'ERR script tried accessing undeclared key'
end
"""
NEWER_COMMANDS = " ".join((*ADDED_IN_6_2, *ADDED_IN_7))
NEWER_OPTIONS = " ".join(f"{name}:{each}" for name, some in OPTIONS_IN_6_2.items() for each in some)
NEWER_SYNTAX = f"""
local function problem_of(words)
  local name = words[1]:upper()
  if (' {NEWER_COMMANDS} '):find(' ' .. name .. ' ', 1, true) then return 'ERR unknown command' end
  if (name == 'LPOP' or name == 'RPOP') and words[3] then return 'ERR wrong number of arguments' end
  for index = 3, math.min(#words, 8) do
    local option = type(words[index]) == 'string' and ' ' .. name .. ':' .. words[index] .. ' '
    if option and (' {NEWER_OPTIONS} '):find(option, 1, true) then return 'ERR syntax error' end
  end
end
"""
SYNTAX_ERROR = [b"SET", b"key", b"value", b"no such option"]


def _is_newer_than_6_0(command: Command) -> bool:
    name, rest = command[0].decode().upper(), command[2:]
    if name in ("XRANGE", "XREVRANGE", "XPENDING") and any(w.startswith(b"(") for w in rest):
        return True
    if name in (*ADDED_IN_6_2, *ADDED_IN_7) or (name in ("LPOP", "RPOP") and rest):
        return True
    return any(option.encode() in rest for option in OPTIONS_IN_6_2.get(name, ()))


KINDS: dict[str, tuple[str, Callable[[Command], bool]]] = {
    "declared keys": (UNDECLARED_KEYS, lambda _: False),
    "6.0": (NEWER_SYNTAX, _is_newer_than_6_0),
}


class RedisLike:
    """``kind`` is ``"declared keys"``: scripts may use no other keys, as on Dragonfly; or
    ``"6.0"``: the commands and options of later versions are refused, also in scripts."""

    def __init__(self, server: Redis, kind: str) -> None:
        self.server = server
        rule, self._refuses = KINDS[kind]
        self._preamble = (rule + CHECKED_CALLS).encode()
        self._version = b"redis_version:6.0." if kind == "6.0" else None
        self._scripts: dict[bytes, bytes] = {}
        self._listener = socketserver.ThreadingTCPServer((HOST, 0), self._serve)
        self._listener.daemon_threads = True
        self.url = f"redis://{HOST}:{self._listener.server_address[1]}/0"

    def start(self) -> RedisLike:
        threading.Thread(target=self._listener.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def close(self) -> None:
        self._listener.shutdown()
        self._listener.server_close()

    __enter__ = start

    def __exit__(self, *_: object) -> None:
        self.close()

    def _serve(self, client: socket.socket, *_: object) -> None:
        upstream = socket.create_connection((HOST, self.server.port))
        with upstream, client.makefile("rb") as requests, contextlib.suppress(OSError):
            for end in (client, upstream):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self._relay, args=(upstream, client), daemon=True).start()
            while command := _read_command(requests):
                words = self._rewritten(command)
                parts = (b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
                upstream.sendall(b"*%d\r\n%s" % (len(words), b"".join(parts)))
            upstream.shutdown(socket.SHUT_RDWR)

    def _relay(self, upstream: socket.socket, client: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := upstream.recv(65536):
                if self._version and (at := data.find(b"redis_version:")) >= 0:
                    data = data[:at] + self._version + data[at + len(self._version) :]
                client.sendall(data)

    def _rewritten(self, command: Command) -> Command:
        name = command[0].upper()
        if self._refuses(command):
            return SYNTAX_ERROR
        if name == b"EVAL" or (name, command[1:2]) == (b"SCRIPT", [b"LOAD"]):
            source = command[1 if name == b"EVAL" else 2]
            self._scripts[hashlib.sha1(source, usedforsecurity=False).hexdigest().encode()] = source
        if name == b"EVALSHA" and command[1] in self._scripts:
            name, command = b"EVAL", [b"EVAL", self._scripts[command[1]], *command[2:]]
        return [name, self._preamble + command[1], *command[2:]] if name == b"EVAL" else command


def _read_command(stream: BinaryIO) -> Command:
    count = int(stream.readline()[1:] or 0)
    return [stream.read(int(stream.readline()[1:]) + 2)[:-2] for _ in range(count)]
