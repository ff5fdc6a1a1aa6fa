"""Run the example shop under light traffic, with deploys, kills and server restarts, and audit it.

Each setup has its own servers and two workers. One is never stopped, so that its memory can be
followed. The samples, the logs and the violations stay in a folder for each setup.
"""

import argparse
import itertools
import json
import sys
import threading
import time
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.examples.running_shop import TOP
from tests.examples.variants import CELERY, DJANGO
from tests.soak.shop.audit import read_outcome
from tests.soak.shop.deployment import CONCURRENCY, deployed
from tests.soak.shop.traffic import Traffic

SETUPS = {
    f"{api}-{store}": (variant, store)
    for api, variant in [("native", DJANGO), ("celery", CELERY)]
    for store in ("postgres", "redis")
}
DEFAULT_SETUPS = ["native-postgres", "celery-redis"]
SAMPLE_EVERY, DRAIN_SECONDS, SHOWN_VIOLATIONS = 10, 180, 10
FAULT_EVERY = 90
"""A crash resets PostgreSQL's counts of dead rows. If crashes come much more often, autovacuum
never starts, and the tables grow."""


def run(shop, traffic, seconds, fault_every):
    """Take samples and inject faults while the traffic runs. Returns the samples."""
    samples, faults = [], itertools.cycle(shop.faults().items())
    began, stopped = time.monotonic(), threading.Event()
    with ThreadPoolExecutor(1) as pool, (shop.logs / "samples.jsonl").open("w") as file:
        customers = pool.submit(traffic.run, stopped)
        try:
            for second in range(SAMPLE_EVERY, seconds + 1, SAMPLE_EVERY):
                time.sleep(max(0.0, began + second - time.monotonic()))
                sample = {"time": time.strftime("%X"), "fault": None, **shop.sample()}
                samples.append(sample)
                if customers.done() or not shop.check_processes():
                    break
                if second % fault_every < SAMPLE_EVERY:
                    sample["fault"], inject = next(faults)
                    traffic.rush()
                    inject()
                print(json.dumps(sample), file=file, flush=True)
        finally:
            stopped.set()
        customers.result()
    return samples


def drain(shop, traffic):
    deadline = time.monotonic() + DRAIN_SECONDS
    idle_checks = 0  # A job that moves from the outbox to the store can be missed once.
    while idle_checks < 2 and time.monotonic() < deadline:
        traffic.pack_paid_orders()
        time.sleep(1)
        unfinished, _ = shop.job_counts()
        idle_checks = 0 if unfinished else idle_checks + 1


def soak(name, folder, seconds, fault_every):
    """Returns a line of figures, and the violations."""
    with deployed(*SETUPS[name], folder) as shop:
        traffic = Traffic(shop)
        samples = run(shop, traffic, seconds, fault_every)
        if not shop.exits:
            drain(shop, traffic)
            shop.check_processes()
        faults = Counter(sample["fault"] for sample in samples if sample["fault"])
        # A fault can repeat the one step that each slot is running. A deploy repeats none.
        interruptions = (faults.total() - faults["deploy"]) * 2 * CONCURRENCY
        outcome = read_outcome(shop, traffic.stocks, samples, interruptions if shop.redis else 0)
    last = samples[-1]
    figures = (
        f"{len(outcome.orders):,} orders, {len(outcome.recipients):,} recipients, "
        f"{traffic.failed_requests} failed requests; "
        f"{', '.join(f'{count} x {fault}' for fault, count in faults.items())}; "
        f"{outcome.repeats()} repeated rows, {outcome.unfinished} stranded jobs, "
        f"{outcome.failed} failed jobs; "
        f"worker memory {last['memory'] >> 20} MiB (x{outcome.growth('memory'):.2f}), "
        f"{last['connections']} connections (x{outcome.growth('connections'):.2f}), "
        f"store {last['store'] >> 10:,} KiB (x{outcome.growth('store'):.2f})"
    )
    return figures, [*shop.exits, *outcome.violations()]


def report(name, folder, *timing):
    """Run one setup and print its result; whether all is well."""
    folder.mkdir(parents=True)
    try:
        figures, violations = soak(name, folder, *timing)
    except Exception:  # The other setups go on.
        figures, violations = "the run broke off", [traceback.format_exc()]
    lines = [f"{name}: {figures}; {len(violations)} violations", *violations]
    (folder / "report.txt").write_text("\n".join(lines) + "\n")
    print("\n  ".join(lines[: 1 + SHOWN_VIOLATIONS]), flush=True)
    return not violations


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.soak.shop", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="at least 1 (60)")
    parser.add_argument(
        "--setup", action="append", choices=list(SETUPS), help=f"({', '.join(DEFAULT_SETUPS)})"
    )
    parser.add_argument(
        "--fault-every", type=int, default=FAULT_EVERY, help="seconds (%(default)s)"
    )
    parser.add_argument("--folder", type=Path, default=TOP / "build/soak", help="(build/soak)")
    arguments = parser.parse_args()
    timing = int(60 * max(1, arguments.minutes)), max(SAMPLE_EVERY, arguments.fault_every)
    folder = arguments.folder.absolute() / time.strftime("%Y%m%d-%H%M%S")
    print(f"Samples and logs: {folder}", flush=True)
    with ThreadPoolExecutor() as pool:
        names = set(arguments.setup or DEFAULT_SETUPS)
        outcomes = list(pool.map(lambda name: report(name, folder / name, *timing), names))
    return int(not all(outcomes))


if __name__ == "__main__":
    sys.exit(main())
