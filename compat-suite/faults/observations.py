"""The observations: what is counted for a workload, and how much noise a count may have."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from swap.audit import audit
from swap.ledger import Event

from .workloads import WORKLOADS

Counts = dict[str, int]
"""By observation. More is always worse, and a missing entry is zero."""
RAISED = "raised "
"""The prefix of the entries that count each exception class."""


@dataclass
class Evidence:
    """What one run leaves behind. Sizes are in bytes."""

    events: list[Event] = field(default_factory=list)
    healed_at: float = 0
    crashes: int = 0
    ignored_sigterm: int = 0
    refused_connections: int = 0
    connections: dict[str, int] = field(default_factory=dict)
    round_trips: dict[str, int] = field(default_factory=dict)
    commands: list[str] = field(default_factory=list)
    largest_reply: int = 0
    server_peak: int = 0
    server_leftover: int = 0
    worker_peak: int = 0
    queues_created: int = 0

    def keys(self, kind: str) -> list[str]:
        return [event.key for event in self.events if event.kind == kind]


@dataclass(frozen=True)
class Observation:
    count: Callable[[Evidence], int]
    factor: float = 1
    slack: int = 0

    def limit(self, recorded: int) -> int:
        """The highest count that is not worse than a recorded one."""
        return int(recorded * self.factor) + self.slack


def unfinished(fault: str) -> Callable[[Evidence], int]:
    return lambda evidence: len(audit(evidence.events, {"worker": ("",)}).faults[fault])


def repeated(evidence: Evidence) -> int:
    starts = evidence.keys("started")
    return len(starts) - len(set(starts))


def hung_calls(evidence: Evidence) -> int:
    ended = evidence.keys("returned") + evidence.keys("raised")
    return len(evidence.keys("called")) - len(ended)


def places_late(evidence: Evidence) -> int:
    """The most tasks that overtook any one task."""
    started = list(dict.fromkeys(evidence.keys("started")))
    place = {key: number for number, key in enumerate(evidence.keys("sent"))}
    order = [place[key] for key in started if key in place]
    return max((sum(o > own for o in order[:at]) for at, own in enumerate(order)), default=0)


def stalled(evidence: Evidence) -> int:
    """Tasks that could have run during the fault, and had not finished when it ended."""
    in_time = (event for event in evidence.events if event.at < evidence.healed_at)
    finished = {event.key for event in in_time if event.kind == "finished"}
    return len(set(evidence.keys("urgent")) - finished)


def revoked_runs(evidence: Evidence) -> int:
    return len(set(evidence.keys("revoked")) & set(evidence.keys("started")))


def prefetched(evidence: Evidence) -> int:
    samples = (event.value for event in evidence.events if event.kind == "prefetched")
    return max((each for each in samples if isinstance(each, int)), default=0)


OBSERVATIONS = {
    "lost": Observation(unfinished("lost")),
    "stuck": Observation(unfinished("stuck")),
    "repeated": Observation(repeated),
    "stalled": Observation(stalled),
    # Celery forgets revocations when its workers restart. The shim promises to keep them.
    "revoked runs": Observation(revoked_runs, factor=0),
    # The queue's depth and the number of started tasks are not read at the same instant.
    "prefetched": Observation(prefetched, slack=10),
    "failed calls": Observation(lambda seen: len(seen.keys("raised")) + hung_calls(seen)),
    "hung calls": Observation(hung_calls),
    # Tasks that are handed to different processes can start a few places apart.
    "places late": Observation(places_late, slack=3),
    "unanswered pings": Observation(lambda seen: int(not seen.keys("answered"))),
    "crashes": Observation(lambda seen: seen.crashes),
    "ignored SIGTERM": Observation(lambda seen: seen.ignored_sigterm),
    "connections refused": Observation(lambda seen: int(seen.refused_connections > 0)),
    "worker connections": Observation(lambda seen: seen.connections["worker"]),
    "client connections": Observation(lambda seen: seen.connections["client"]),
    # Timers fire once more or less, depending on where the measurement begins.
    "idle commands": Observation(lambda seen: len(seen.commands), 1.1, 3),
    "worker round trips": Observation(lambda seen: seen.round_trips["worker"], 1.15),
    "client round trips": Observation(lambda seen: seen.round_trips["client"], 1.15),
    # Load decides how many acknowledgements share a packet, and the shim counts the first starts.
    "backlog round trips": Observation(lambda seen: seen.round_trips["worker"], 2, 300),
    # The shim has a few queues of its own, but none for each message.
    "queues created": Observation(lambda seen: seen.queues_created, slack=10),
    "largest reply kB": Observation(lambda seen: seen.largest_reply // 1000, 2, 4000),
    "server peak kB": Observation(lambda seen: seen.server_peak // 1000, 1.25, 2000),
    "server leftover kB": Observation(lambda seen: seen.server_leftover // 1000, 1.25, 250),
    "worker peak MB": Observation(lambda seen: seen.worker_peak // 1_000_000, 1.25),
}


def observe(evidence: Evidence, workload: str) -> Counts:
    events = [each for each in evidence.events if each.key.partition(":")[0] == workload]
    own = replace(evidence, events=events)
    counts = {name: OBSERVATIONS[name].count(own) for name in WORKLOADS[workload].observations}
    counts |= Counter(f"{RAISED}{each.value}" for each in events if each.kind == "raised")
    return {name: count for name, count in counts.items() if count}
