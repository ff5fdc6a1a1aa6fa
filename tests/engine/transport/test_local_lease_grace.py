"""When a silent holder is presumed dead, on servers that record no grace period."""

import pytest

from taskmq.transport.local_lease_grace import SilentHolders

pytestmark = pytest.mark.unit

LEASE, GRACE = 60, 20


class Watch:
    def __init__(self):
        self.now = 0
        self.holders = SilentHolders(lambda: self.now)

    def is_dead(self, *, at, silent_for):
        self.now = at
        return self.holders.dead({"w": (silent_for, LEASE)}) == {"w"}


def test_without_an_outage_a_holder_is_dead_when_its_lease_ends():
    watch = Watch()
    assert next(t for t in range(100) if watch.is_dead(at=t, silent_for=t)) == LEASE


def test_a_holder_that_is_found_late_gets_a_grace_period():
    watch = Watch()
    assert not watch.is_dead(at=0, silent_for=5)
    assert next(t for t in range(70, 200) if watch.is_dead(at=t, silent_for=t + 5)) == 70 + GRACE


def test_a_renewal_or_an_outage_restarts_the_grace_period():
    watch = Watch()
    assert not watch.is_dead(at=0, silent_for=70)
    assert not watch.is_dead(at=100, silent_for=90)  # it renewed at 10
    watch.holders.record_outage()
    assert not watch.is_dead(at=1000, silent_for=990)
    assert watch.is_dead(at=1000 + GRACE, silent_for=990 + GRACE)


def test_a_short_lived_process_reclaims_from_a_holder_that_is_long_gone():
    assert Watch().is_dead(at=0, silent_for=10 * LEASE)
