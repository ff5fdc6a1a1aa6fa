"""Apply each step to all deployments at once, so that they share a host's installs."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Concatenate, ParamSpec

from compat.problems import Problem

from .deployment import Deployment

P = ParamSpec("P")


class Fleet:
    def __init__(self, deployments: Mapping[str, Deployment]) -> None:
        self.active = dict(deployments)
        self._threads = ThreadPoolExecutor(len(deployments))
        self._started = time.monotonic()

    def log(self, text: str) -> None:
        print(f"{time.monotonic() - self._started:4.0f} s  {text}", flush=True)

    def each(
        self, step: Callable[Concatenate[Deployment, P], None], *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """A deployment that fails the step is stopped and dropped; the others continue."""
        futures = {
            name: self._threads.submit(step, deployment, *args, **kwargs)
            for name, deployment in self.active.items()
        }
        for name, future in futures.items():
            try:
                future.result()
            except Problem as problem:
                self.log(f"{name} FAILED: {problem}")
                self.active.pop(name).close()
        if not self.active:
            raise Problem("every setup failed")

    def close(self) -> None:
        self._threads.shutdown(wait=False)
        for deployment in self.active.values():
            deployment.close()
