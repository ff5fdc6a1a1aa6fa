"""Servers for kombu's less common transports. `make matrix` installs them."""

from __future__ import annotations

import base64
import socket
import sys
from collections.abc import Sequence
from pathlib import Path

from .ports import HOST
from .programs import find_program
from .service import Service

# librdkafka's mock cluster picks its own port.
KAFKA = """
import pathlib, signal, confluent_kafka
owner = confluent_kafka.Producer({"test.mock.num.brokers": 1})
(broker,) = owner.list_topics().brokers.values()
pathlib.Path("port").write_text(str(broker.port))
signal.pause()
"""


class _Listening(Service):
    scheme: str

    @property
    def url(self) -> str:
        return f"{self.scheme}://{HOST}:{self.port}"

    def answers(self) -> bool:
        socket.create_connection((HOST, self.port), timeout=2).close()
        return True


class MongoDB(_Listening):
    program, scheme = "mongod", "mongodb"

    def command(self) -> Sequence[str | Path]:
        options = f"--bind_ip {HOST} --port {self.port} --dbpath . --nounixsocket"
        return [find_program(self.program), *options.split()]


class Azurite(_Listening):
    """Microsoft's emulator of Azure Storage Queues."""

    program = "azurite-queue"
    key = base64.b64encode(b"dummy").decode()

    @property
    def url(self) -> str:
        return f"azurestoragequeues://{self.key}@http://{HOST}:{self.port}/devstoreaccount1"

    def environment(self) -> dict[str, str]:
        return super().environment() | {"AZURITE_ACCOUNTS": f"devstoreaccount1:{self.key}"}

    def command(self) -> Sequence[str | Path]:
        options = f"--queueHost {HOST} --queuePort {self.port} --silent --disableTelemetry"
        return [find_program(self.program), *options.split(), "--skipApiVersionCheck"]


class Kafka(Service):
    program = sys.executable

    @property
    def url(self) -> str:
        return f"confluentkafka://{HOST}:{(self.folder / 'port').read_text()}"

    def command(self) -> Sequence[str | Path]:
        return [self.program, "-c", KAFKA]

    def answers(self) -> bool:
        return bool((self.folder / "port").read_text())


class Consul(_Listening):
    program, scheme = "consul", "consul"
    port_names = ("http", "server", "lan")

    def command(self) -> Sequence[str | Path]:
        http, server, lan = self.place.ports.values()
        options = f"-dev -bind {HOST} -http-port {http} -server-port {server} -serf-lan-port {lan}"
        off = "-serf-wan-port -1 -dns-port -1 -grpc-port -1 -hcl disable_update_check=true"
        return [find_program(self.program), "agent", *options.split(), *off.split()]

    def answers(self) -> bool:
        return b" 200 " in self.exchange(b"PUT /v1/session/create HTTP/1.0\r\n\r\n", self.port)


class Etcd(_Listening):
    program, scheme = "etcd", "etcd"
    port_names = ("client", "peer")

    def command(self) -> Sequence[str | Path]:
        client, peer = (f"http://{HOST}:{port}" for port in self.place.ports.values())
        options = f"--listen-client-urls {client} --advertise-client-urls {client} --enable-v2"
        return [find_program(self.program), *options.split(), "--listen-peer-urls", peer]


class ZooKeeper(_Listening):
    """From Debian's package."""

    program, scheme = "/usr/share/java/zookeeper.jar", "zookeeper"

    def command(self) -> Sequence[str | Path]:
        settings = f"dataDir=./data\nclientPort={self.port}\nclientPortAddress={HOST}\n"
        (self.folder / "zoo.cfg").write_text(settings + "admin.enableServer=false\n")
        main = "org.apache.zookeeper.server.ZooKeeperServerMain"
        return ["java", "-cp", self.program, main, "./zoo.cfg"]
