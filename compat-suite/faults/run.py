"""Take one deployment through its condition, and collect the evidence."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path

from compat.problems import Problem
from swap.hosts import Host
from swap.ledger import Event
from swap.process import Process
from tests import services
from tests.services.processes import descendants

from .brokers import Broker, RedisBroker
from .deployment import Deployment
from .observations import Evidence
from .plan import Scenario
from .program.gates import Gate
from .setups import SETUPS
from .workloads import WORKLOADS

POLL_INTERVAL = 0.25
START_TIMEOUT = 180
# Longer than the shim's default lease, after which a dead worker's tasks come back.
PROGRESS_TIMEOUT = 75
QUIET_SECONDS = 2


def run(scenario: Scenario, host: Host, logs: Path) -> Evidence:
    with ExitStack() as stack:
        home = stack.enter_context(services.Home()).path
        broker = SETUPS[scenario.setup].start(stack)
        deployment = stack.enter_context(closing(Deployment(scenario, broker, host, home, logs)))
        stack.callback(lambda: (logs / "broker.log").write_text(broker.server.log))
        evidence = Run(scenario, broker, deployment).perform()
    if others := {each.implementation for each in evidence.events} - {host.implementation, ""}:
        raise Problem(f"the program ran on {others.pop()}, not on {host.implementation}")
    return evidence


def is_ready(worker: Process, starts: int) -> bool:
    """A worker shares its log with its predecessors."""
    worker.check_running()
    return worker.output().count(" ready.") >= starts


def has_stopped(worker: Process) -> bool:
    return not worker.is_running


def private_memory(pid: int) -> int:
    """Anonymous bytes of a process and its descendants. Shared pages count once."""
    total = 0
    for each in descendants(pid):
        with suppress(OSError):
            lines = Path(f"/proc/{each}/smaps_rollup").read_text().splitlines()
            total += sum(int(line.split()[1]) for line in lines if line.startswith("Pss_Anon:"))
    return total * 1024


class Run:
    def __init__(self, scenario: Scenario, broker: Broker, deployment: Deployment) -> None:
        self._names = set(scenario.workloads)
        self._condition = scenario.definition
        workloads = [WORKLOADS[name] for name in scenario.workloads]
        self._backlog = any(each.backlog for each in workloads)
        self._wanted = {name for each in workloads for name in each.observations}
        self._broker = broker
        self._deployment = deployment
        self._ledger = deployment.ledger
        self._evidence = Evidence()

    def perform(self) -> Evidence:
        self._start()
        if self._condition.deploys:
            self._deploy()
        with self._traffic():
            self._inject_fault()
            self._drain()
        time.sleep(QUIET_SECONDS)  # for second runs, and for results that are still being stored
        self._inspect_broker()
        return self._evidence

    def _start(self) -> None:
        if self._condition.prepare:
            self._condition.prepare(self._broker)
        if not self._backlog:
            self._start_workers_and_wait(starts=1)
        self._deployment.start_callers()
        if not self._wait(lambda: self._ledger.keys("ready") == self._names, START_TIMEOUT):
            late = ", ".join(sorted(self._names - self._ledger.keys("ready")))
            raise Problem(f"callers not ready after {START_TIMEOUT} s: {late}")
        if self._backlog:
            self._deployment.start_workers()
        else:
            time.sleep(QUIET_SECONDS)  # for callers to enter get(), and retries to be published

    def _start_workers_and_wait(self, starts: int) -> None:
        self._deployment.start_workers()
        for worker in self._deployment.workers.values():
            if not self._wait(partial(is_ready, worker, starts), START_TIMEOUT):
                raise worker.problem(f"was not ready within {START_TIMEOUT} s")

    def _deploy(self) -> None:
        for worker in self._deployment.workers.values():
            worker.terminate()
            if not self._wait(partial(has_stopped, worker), START_TIMEOUT):
                raise worker.problem(f"did not stop within {START_TIMEOUT} s")
        self._start_workers_and_wait(starts=2)
        time.sleep(QUIET_SECONDS)  # for the new workers to take the delayed tasks

    def _replace_workers(self) -> None:
        """Start the workers that are not running, unless an autoscaler would not."""
        if self._condition.autoscaled:
            assert isinstance(self._broker, RedisBroker)
            if not self._broker.queue_length():
                return
        self._deployment.start_workers()

    def _inject_fault(self) -> None:
        workers = list(self._deployment.workers.values())
        with self._condition.fault(self._broker):
            self._deployment.open(Gate.FAULT)
            if self._condition.sigterm:
                time.sleep(1)
                for worker in workers:
                    worker.terminate()
                self._deployment.open(Gate.RELEASE)
            time.sleep(self._condition.seconds)
            self._evidence.healed_at = time.time()
            if self._condition.sigterm:
                self._evidence.ignored_sigterm = sum(worker.is_running for worker in workers)
                for worker in workers:
                    worker.kill()
        if self._condition.sigterm:
            self._replace_workers()
        self._deployment.open(Gate.RELEASE)
        self._deployment.open(Gate.HEALED)

    def _drain(self) -> None:
        """Wait until all callers and tasks are done, or until progress stops."""
        keys = self._ledger.keys

        def is_done() -> bool:
            return keys("done") == self._names and keys("sent") <= keys("finished")

        progress, deadline = 0, time.monotonic() + PROGRESS_TIMEOUT
        while not is_done() and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL)
            self._supervise()
            if (finished := len(keys("finished"))) > progress:
                progress, deadline = finished, time.monotonic() + PROGRESS_TIMEOUT

    def _supervise(self) -> None:
        workers = self._deployment.workers.values()
        self._evidence.crashes += sum(not worker.is_running for worker in workers)
        self._replace_workers()
        if "worker peak MB" in self._wanted:
            memory = sum(private_memory(worker.pid) for worker in workers)
            self._evidence.worker_peak = max(self._evidence.worker_peak, memory)

    @contextmanager
    def _traffic(self) -> Iterator[None]:
        evidence, proxies = self._evidence, self._broker.proxies
        before = {role: proxy.round_trips for role, proxy in proxies.items()}
        with ExitStack() as stack:
            if "idle commands" in self._wanted:
                assert isinstance(self._broker, RedisBroker)
                evidence.commands = stack.enter_context(self._broker.commands())
            yield
        for role, proxy in proxies.items():
            evidence.round_trips[role] = proxy.round_trips - before[role]
            evidence.connections[role] = proxy.connections
            evidence.largest_reply = max(evidence.largest_reply, proxy.largest_reply)

    def _inspect_broker(self) -> None:
        evidence, broker = self._evidence, self._broker
        broker.measure(evidence)
        self._deployment.close()
        if unfinished := self._ledger.keys("sent") - self._ledger.keys("finished"):
            for key, place in broker.locate(unfinished).items():
                self._ledger.append(Event("queued", key, queue=place))
        evidence.events = list(self._ledger.read())

    @staticmethod
    def _wait(condition: Callable[[], bool], timeout: float) -> bool:
        deadline = time.monotonic() + timeout
        while not condition():
            if time.monotonic() > deadline:
                return False
            time.sleep(POLL_INTERVAL)
        return True
