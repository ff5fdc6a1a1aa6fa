"""System information: CPUs, load and disks."""

from __future__ import annotations

import math
import os
from collections.abc import Iterable
from typing import Any, NamedTuple

__all__ = (
    "AUTO_CONCURRENCY",
    "CpuBudget",
    "available_cpu_count",
    "cgroup_cpu_quota",
    "cpu_budget",
    "df",
    "is_auto_concurrency",
    "load_average",
)

AUTO_CONCURRENCY = "auto"
FALLBACK_CPU_COUNT = 2
PROC_SELF_CGROUP = "/proc/self/cgroup"
CGROUPS = "/sys/fs/cgroup"
CPU_MOUNTS = ("cpu", "cpu,cpuacct")


class CpuBudget(NamedTuple):
    """The number of processes to run, and the figures that it is derived from."""

    count: int  # type: ignore[assignment]  # Celery's name, which shadows tuple.count
    available: int
    quota: float | None


def is_auto_concurrency(value: Any) -> bool:
    """Whether a setting asks for as many processes as there are processors."""
    return isinstance(value, str) and value.strip().lower() == AUTO_CONCURRENCY


def available_cpu_count() -> int:
    """The number of CPUs that this process may use; `FALLBACK_CPU_COUNT` if unknown."""
    if hasattr(os, "process_cpu_count"):
        return os.process_cpu_count() or os.cpu_count() or FALLBACK_CPU_COUNT
    if hasattr(os, "sched_getaffinity"):
        try:
            return len(os.sched_getaffinity(0)) or os.cpu_count() or FALLBACK_CPU_COUNT
        except OSError:  # not supported by the kernel
            pass
    return os.cpu_count() or FALLBACK_CPU_COUNT


def cpu_budget(use_cgroup_quota: bool = True) -> CpuBudget:
    """`available_cpu_count`, capped by the container's CPU quota; at least 1."""
    available = available_cpu_count()
    quota = cgroup_cpu_quota() if use_cgroup_quota else None
    if quota is None:
        return CpuBudget(available, available, None)
    return CpuBudget(max(1, min(available, math.ceil(quota))), available, quota)


def cgroup_cpu_quota() -> float | None:
    """The smallest CPU quota of the process's cgroup and its ancestors, in CPUs."""
    cgroups = _own_cgroups()
    v2_quota = _smallest(_v2_quota(path) for path in _ancestors(cgroups.get("", "/")))
    if v2_quota is not None:
        return v2_quota
    v1_path = cgroups.get("cpu", "/")
    return _smallest(_v1_quota(mount, path) for mount in CPU_MOUNTS for path in _ancestors(v1_path))


def _own_cgroups() -> dict[str, str]:
    """The process's cgroup paths by controller. The cgroup v2 path has the key ``""``."""
    found = {}
    for line in (_read_text(PROC_SELF_CGROUP) or "").splitlines():
        number, _, rest = line.partition(":")
        controllers, _, path = rest.partition(":")
        if number == "0":
            found[""] = path
        for controller in controllers.split(","):
            if controller:
                found[controller] = path
    return found


def _ancestors(path: str) -> list[str]:
    """A path and its ancestors. A path outside the root counts as the root."""
    parts = [part for part in path.split("/") if part]
    if ".." in parts:
        parts = []
    return ["/" + "/".join(parts[:count]) for count in range(len(parts), -1, -1)]


def _read_text(path: str) -> str | None:
    try:
        with open(path, encoding="ascii") as file:  # noqa: PTH123  # patched by Celery's tests
            return file.read()
    except (OSError, UnicodeDecodeError):
        return None


def _v2_quota(path: str) -> float | None:
    limit, _, period = (_read_text(_join(CGROUPS, path, "cpu.max")) or "").strip().partition(" ")
    return _quota(limit, period)


def _v1_quota(mount: str, path: str) -> float | None:
    folder = f"{CGROUPS}/{mount}"
    limit = _read_text(_join(folder, path, "cpu.cfs_quota_us"))
    period = _read_text(_join(folder, path, "cpu.cfs_period_us"))
    return _quota(limit or "", period or "")


def _join(folder: str, path: str, name: str) -> str:
    return f"{folder}{path.rstrip('/')}/{name}"


def _quota(limit: str, period: str) -> float | None:
    try:
        numbers = int(limit), int(period)
    except ValueError:  # "max", or no file
        return None
    return numbers[0] / numbers[1] if min(numbers) > 0 else None


def _smallest(quotas: Iterable[float | None]) -> float | None:
    return min((quota for quota in quotas if quota is not None), default=None)


def load_average() -> tuple[float, ...]:
    """The load of the last 1, 5 and 15 minutes."""
    loads = os.getloadavg() if hasattr(os, "getloadavg") else (0.0, 0.0, 0.0)  # missing on Windows
    return tuple(math.ceil(load * 1e2) / 1e2 for load in loads)


class df:  # noqa: N801  # Celery's name
    """Disk usage of the file system that holds ``path``, as ``df`` reports it."""

    def __init__(self, path: str | bytes | os.PathLike[str]) -> None:
        self.path = path

    @property
    def stat(self) -> os.statvfs_result:
        return os.statvfs(self.path)

    @property
    def total_blocks(self) -> float:
        """Size in KiB."""
        return self.stat.f_blocks * self.stat.f_frsize / 1024

    @property
    def available(self) -> float:
        """Free for ordinary users, in KiB."""
        return self.stat.f_bavail * self.stat.f_frsize / 1024

    @property
    def capacity(self) -> int:
        """Per cent in use."""
        used = self.stat.f_blocks - self.stat.f_bfree
        return math.ceil(100 * used / (used + self.stat.f_bavail))
