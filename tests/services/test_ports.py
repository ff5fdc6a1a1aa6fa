"""Choosing ports for private servers."""

from tests.services import free_port


def test_a_port_is_not_given_out_twice_while_nothing_listens_on_it():
    assert len({free_port() for _ in range(500)}) == 500
