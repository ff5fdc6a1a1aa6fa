"""Three RabbitMQ nodes in one cluster."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from .group import Group, wait_until
from .home import Home
from .programs import find_program
from .rabbitmq import RabbitMQ

PEERS = "cluster_formation.classic_config.nodes"


class Peer(RabbitMQ):
    """A node that joins the first one, and uses its port mapper."""

    def __init__(self, first: RabbitMQ, name: str, home: Home) -> None:
        self.node = f"{name}@localhost"
        options = {f"{PEERS}.1": first.node, f"{PEERS}.2": self.node}
        super().__init__(options, program_folders=first.program_folders, home=home)
        self._first = first

    def environment(self) -> dict[str, str]:
        return super().environment() | {"ERL_EPMD_PORT": str(self._first.place.ports["epmd"])}

    def command(self) -> Sequence[str | Path]:
        return self._node_command()


class RabbitMQCluster(Group):
    """Clients try `entry` first, so their queues live there. It can be killed; `stable` cannot."""

    def __init__(self, program_folders: Sequence[Path] = ()) -> None:
        find_program(RabbitMQ.program, program_folders)
        home = Home()
        self.stable = RabbitMQ(program_folders=program_folders, home=home)
        self.entry, self._third = (Peer(self.stable, name, home) for name in ("entry", "third"))
        super().__init__(home, [self.stable, self.entry, self._third])

    @property
    def url(self) -> str:
        return ";".join(node.url for node in (self.entry, self.stable, self._third))

    def form(self) -> None:
        running = "length(rabbit_nodes:all_running())"
        wait_until(lambda: self.stable.evaluate(running) == "3", "three nodes")
