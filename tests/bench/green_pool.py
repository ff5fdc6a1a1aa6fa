"""5,000 one-second sleeps on ``-P gevent -c 1000``, on Celery and on the shim in turn.

python -m tests.bench.green_pool PYTHON_WITH_CELERY [ROUNDS]
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests import services

COUNT = 5000
PROGRAM = """
import time
from celery import Celery

app = Celery(broker={url!r}, backend={url!r})

@app.task
def nap():
    start = time.time()
    time.sleep(1)
    with open("naps", "a") as file:
        print(start, time.time(), file=file)
"""


def measure(python):
    """Seconds from the first start to the last end, and the worker's peak memory in MiB."""
    with services.Redis() as redis, tempfile.TemporaryDirectory() as folder:
        Path(folder, "proj.py").write_text(PROGRAM.format(url=redis.url))
        naps = Path(folder, "naps")
        naps.touch()
        send = f"from proj import nap\nfor _ in range({COUNT}): nap.delay()"
        subprocess.run([python, "-c", send], cwd=folder, check=True)
        command = [python, "-m", "celery", "-q", "-A", "proj", "worker", "-P", "gevent", "-c1000"]
        worker = subprocess.Popen(command, cwd=folder)
        while naps.read_text().count("\n") < COUNT:
            assert worker.poll() is None
            time.sleep(0.2)
        worker.terminate()
        peak = os.wait4(worker.pid, 0)[2].ru_maxrss / 1024
        times = list(map(float, naps.read_text().split()))
        return max(times) - min(times), peak


def main(real_python, rounds="3"):
    pairs = [(measure(real_python), measure(sys.executable)) for _ in range(int(rounds))]
    for index, unit in enumerate(("s", "MiB")):
        real, shim = (statistics.median(pair[side][index] for pair in pairs) for side in (0, 1))
        print(f"Celery {real:.1f} {unit}, shim {shim:.1f} {unit}: {shim / real:.2f} of Celery's")


if __name__ == "__main__":
    main(*sys.argv[1:])
