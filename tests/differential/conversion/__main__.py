"""Run generated projects on Celery and at both ends of the conversion, and show what differs."""

import argparse
import os
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from . import recorded
from .comparing import differences
from .projects import after_the_last_step, generated_project, on_celery, with_native_tasks

ENDS = {"native tasks": with_native_tasks, "last step": after_the_last_step}


def parser():
    made = argparse.ArgumentParser(
        prog="python -m tests.differential.conversion", description=__doc__
    )
    made.add_argument("--seed", type=int, default=0, help="of the first project (default: 0)")
    made.add_argument("--projects", type=int, default=4, help="default: 4")
    made.add_argument("--size", type=int, default=60, help="scenarios in each (default: 60)")
    made.add_argument("--keep", type=Path, help="keep projects and logs in this new folder")
    made.add_argument(
        "--record", action="store_true", help="for CI, keep the last project's equal scenarios"
    )
    return made


def compare(project, folder, counts):
    """Returns Celery's observations of the scenarios that differ at neither end."""
    theirs = on_celery(project, folder / "celery")
    with ThreadPoolExecutor() as pool:
        ends = {
            end: pool.submit(run, project, folder / end.replace(" ", "-"), theirs)
            for end, run in ENDS.items()
        }
    equal = dict(theirs)
    for end, future in ends.items():
        ours = future.result()
        for each in project.scenarios:
            if each.name not in ours:
                counts[end]["held back"] += 1
            elif lines := differences(each, theirs[each.name], ours[each.name]):
                counts[end]["different"] += 1
                equal.pop(each.name, None)
                print(f"{each.name}, {end}: {'; '.join(each.features)}", *lines, sep="\n    ")
            else:
                counts[end]["same"] += 1
    sys.stdout.flush()
    return equal


def main():
    options = parser().parse_args()
    for name in [each for each in os.environ if each.startswith(("TASKMQ_", "CELERY_"))]:
        del os.environ[name]
    counts = {end: Counter() for end in ENDS}
    with tempfile.TemporaryDirectory() as folder:
        for seed in range(options.seed, options.seed + options.projects):
            project = generated_project(seed, options.size)
            equal = compare(project, (options.keep or Path(folder)) / str(seed), counts)
            if options.record:
                kept = [each for each in project.scenarios if each.name in equal]
                recorded.save(replace(project, scenarios=kept), equal)
    for end, count in counts.items():
        print(f"{end}: " + ", ".join(f"{count[x]} {x}" for x in ("same", "different", "held back")))
    return int(any(count["different"] for count in counts.values()))


if __name__ == "__main__":
    sys.exit(main())
