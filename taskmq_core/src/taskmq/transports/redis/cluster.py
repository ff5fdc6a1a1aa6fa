"""Route commands to the Redis Cluster node that serves a namespace."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any, TypeVar

import redis
from redis.cluster import RedisCluster
from redis.connection import ConnectionPool
from redis.exceptions import ClusterDownError, MovedError, ResponseError

from taskmq.base.deadlines import left, within

from .connections import new_pool
from .errors import FAILURES
from .links import UNREACHABLE, RoutingLink, ServerLink
from .options import Address, Options

__all__ = ["ClusterLink", "known_nodes", "remember_nodes"]

T = TypeVar("T")

REDIRECTIONS = 5
DISCOVERY_PROTOCOL = 2
"""The protocol whose replies the cluster client parses by default."""

_discovered: dict[frozenset[Address], tuple[Address, ...]] = {}
"""By seed nodes. It is shared by all clients of the process, and inherited by forked children."""


def known_nodes(seeds: Sequence[Address]) -> tuple[Address, ...]:
    """The seed nodes, followed by the other nodes that this process has discovered through them."""
    return tuple(dict.fromkeys((*seeds, *_discovered.get(frozenset(seeds), ()))))


def remember_nodes(seeds: Sequence[Address], nodes: Iterable[Address]) -> None:
    """Let later clients connect even if the seed nodes have failed by then."""
    _discovered[frozenset(seeds)] = tuple(nodes)


class ClusterLink(RoutingLink):
    """All keys of a namespace share the slot of ``key``, so one node serves them.

    redis-py's cluster client finds that node. Commands then use the node's own pool: the cluster
    client would send a command again after a lost reply, and a second reservation would lease jobs
    that no worker has received.
    """

    def __init__(self, options: Options, key: str) -> None:
        self._options = options
        self._key = key
        self._nodes: dict[Address, ServerLink] = {}
        self._known: tuple[Address, ...] = known_nodes(options.addresses)
        self._owner: Address | None = None

    def route(self, action: Callable[[ServerLink], T]) -> T:
        with within(self._options.timeout):
            for _ in range(REDIRECTIONS):
                owner = self._owner = self._owner or self._discover()
                if owner not in self._nodes:
                    self._nodes[owner] = ServerLink(self._options_of(owner))
                try:
                    return action(self._nodes[owner])
                except MovedError as error:
                    self._owner = (error.host or owner[0], error.port)
                except (*UNREACHABLE, ClusterDownError):
                    self._owner = None  # a replica may have replaced it
                    raise
                except ResponseError as error:
                    # Older releases of redis-py raise these two as plain response errors.
                    if str(error).startswith(("MOVED ", "CLUSTERDOWN ")):
                        self._owner = None
                    if not str(error).startswith("MOVED "):
                        raise
        raise redis.ConnectionError("its nodes keep redirecting to each other")

    def live_server(self) -> Options | None:
        owner = self._owner
        node = None if owner is None else self._nodes.get(owner)
        return None if node is None else node.live_server()

    def close(self) -> None:
        self._owner = None
        for node in list(self._nodes.values()):
            node.close()

    def _options_of(self, address: Address) -> Options:
        return replace(self._options, addresses=(address,), cluster=False)

    def _discover(self) -> Address:
        """The owner of the slot, according to the first known node that answers."""
        failure: BaseException = redis.ConnectionError("it has no nodes")
        for untried, address in zip(range(len(self._known), 0, -1), self._known, strict=True):
            try:
                with within(left(self._options.timeout) / untried):
                    return self._ask(address)
            except FAILURES as error:
                failure = error
                if isinstance(error.__cause__, redis.RedisError):  # such as a refused login
                    failure = error.__cause__
        raise failure

    def _ask(self, address: Address) -> Address:
        pools: list[ConnectionPool] = []

        def pool_for(host: str, port: int, **_: Any) -> ConnectionPool:
            pools.append(new_pool(self._options_of((host, port)), DISCOVERY_PROTOCOL))
            return pools[-1]

        host = f"[{address[0]}]" if ":" in address[0] else address[0]
        try:
            cluster = RedisCluster.from_url(
                f"redis://{host}:{address[1]}",
                connection_pool_class=pool_for,
                require_full_coverage=False,
            )
            nodes = [(node.host, node.port) for node in cluster.get_nodes()]
            self._known = tuple(dict.fromkeys((*nodes, *self._options.addresses)))
            remember_nodes(self._options.addresses, nodes)
            owner = cluster.get_node_from_key(self._key)
        finally:
            for pool in pools:
                pool.disconnect()
        if owner is None:
            raise ClusterDownError("no node serves the slot of this namespace")
        return owner.host, owner.port
