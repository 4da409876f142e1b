"""The memory and CPU time of a process (Linux only)."""

import os
from pathlib import Path


def memory_bytes(pid: int) -> int:
    """Return the resident memory."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    return 0


def cpu_seconds(pid: int) -> float:
    """Return the user and system time, which proc(5) calls utime and stime."""
    _, _, after_name = Path(f"/proc/{pid}/stat").read_text().rpartition(")")  # the name may contain spaces
    fields = after_name.split()
    user_ticks = int(fields[11])
    system_ticks = int(fields[12])
    return (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")
