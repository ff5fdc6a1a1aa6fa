"""Choosing ports for private servers."""

import subprocess
import sys

import pytest
from tests.services import free_port, ports


def test_a_port_is_not_given_out_twice_while_nothing_listens_on_it():
    assert len({free_port() for _ in range(500)}) == 500


def test_another_process_gets_other_ports(pytestconfig):
    ours = {free_port() for _ in range(500)}
    program = "from tests.services import free_port; print(*(free_port() for _ in range(500)))"
    output = subprocess.check_output([sys.executable, "-c", program], cwd=pytestconfig.rootpath)
    assert len(set(map(int, output.split())) - ours) == 500


def test_a_range_cannot_be_reserved_twice(monkeypatch):
    port = free_port()
    start = port - (port - ports.PORTS.start) % ports.RANGE_SIZE
    monkeypatch.setattr(ports, "PORTS", range(start, start + ports.RANGE_SIZE))
    with pytest.raises(OSError, match="run fewer test processes"):
        ports._own_ports.__wrapped__()
