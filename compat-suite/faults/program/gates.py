"""Gates tell tasks and callers how far the run is. An open gate is a file."""

import os
import time
from enum import Enum
from pathlib import Path

POLL_INTERVAL = 0.2


class Gate(str, Enum):
    FAULT = "fault"
    """The fault has begun."""
    RELEASE = "release"
    """Long tasks may end: after the fault, or during it if the worker has to shut down."""
    HEALED = "healed"
    """The fault is over."""

    def open(self, folder: Path) -> None:
        (folder / self.value).touch()

    @property
    def is_open(self) -> bool:
        return Path(os.environ["FAULTS_GATES"], self.value).exists()

    def wait(self) -> None:
        while not self.is_open:
            time.sleep(POLL_INTERVAL)
