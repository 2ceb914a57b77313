"""The CPU time and memory of processes, on Linux."""

import ctypes
import resource
import time
from pathlib import Path

from .client import require


def cpu_seconds(pid: int) -> float:
    """Unlike /proc, a process's clock is exact and includes threads that have ended."""
    clock = ctypes.c_int()
    require(ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)) == 0, "the node has stopped")
    return time.clock_gettime(clock.value)


def cpu_seconds_of_ended_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def peak_bytes(pid: int) -> int:
    """The most resident memory that a process has had, without the mapped pages of files. It is 0 once the process has ended."""
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    peak, files = (int(fields.get(name, "0").split()[0]) for name in ("VmHWM", "RssFile"))
    return (peak - files) * 1024


def reset_peak(pid: int) -> None:
    Path(f"/proc/{pid}/clear_refs").write_text("5")
