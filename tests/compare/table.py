"""Formats results as Markdown. Cells with two figures give Plait's first."""

from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal


@dataclass(frozen=True)
class Result:
    rate: float | None
    """Messages per second, or None if the workload sends none."""
    p50_s: float | None
    p99_s: float | None
    cpu_s: float | None
    """Per message, summed over all nodes."""
    memory_bytes: float
    """Per node."""
    cores: float = 0
    """CPU time per second, summed over all nodes."""
    rates: tuple[float, ...] = ()
    """Of each round."""
    zone_bytes: float | None = None
    """Bytes between zones per message."""
    busiest_cpu_s: float | None = None
    """Per message, on the busiest node. That limits the rate if each node has its own core."""


@dataclass(frozen=True)
class Startup:
    elapsed_s: float
    idle_bytes: float
    """Per node."""


def workload_header(peer: str, ours: str = "Plait", *, zones: bool = False) -> str:
    figures = ("Messages/s", "Rate ratio", "p50, ms", "p99, ms", "CPU per message, µs", "CPU ratio")
    figures += ("On the busiest node, µs", "MB per node")
    if zones:
        figures += ("Bytes between zones per message",)
    return header(f"{ours} / {peer}", "Nodes", *figures)


def workload_row(title: str, nodes: int, plait: Result, peer: Result, *, zones: bool = False) -> str:
    zone_cells = [_pair(plait.zone_bytes, peer.zone_bytes, digits=3)] if zones else []
    return row(
        title,
        str(nodes),
        _pair(plait.rate, peer.rate),
        f"**{number(plait.rate / peer.rate)}**{_spread(plait, peer)}" if plait.rate and peer.rate else "-",
        _pair(plait.p50_s, peer.p50_s, 1e3),
        _pair(plait.p99_s, peer.p99_s, 1e3),
        _pair(plait.cpu_s, peer.cpu_s, 1e6)
        if plait.rate
        else f"{_pair(plait.cores, peer.cores, 100)} % of a core",
        number(plait.cpu_s / peer.cpu_s) if plait.cpu_s and peer.cpu_s else "-",
        _pair(plait.busiest_cpu_s, peer.busiest_cpu_s, 1e6),
        _pair(plait.memory_bytes, peer.memory_bytes, 1e-6),
        *zone_cells,
    )


def startup_header() -> str:
    return header("Empty cluster", "Nodes", "Start time, s", "Ratio", "Idle MB per node", "Ratio")


def startup_row(title: str, nodes: int, plait: Startup, peer: Startup) -> str:
    return row(
        f"Plait / {title}",
        str(nodes),
        _pair(plait.elapsed_s, peer.elapsed_s),
        number(plait.elapsed_s / peer.elapsed_s),
        _pair(plait.idle_bytes, peer.idle_bytes, 1e-6),
        number(plait.idle_bytes / peer.idle_bytes),
    )


def _pair(plait: float | None, peer: float | None, scale: float = 1, digits: int = 2) -> str:
    if plait is None or peer is None:
        return "-"
    return f"{number(plait * scale, digits)} / {number(peer * scale, digits)}"


def number(value: float, digits: int = 2) -> str:
    """Round to significant digits. No more than two of a timing repeat between runs."""
    return f"{Decimal(f'{value:.{digits - 1}e}'):,f}"


def _spread(plait: Result, peer: Result) -> str:
    """Return the lowest and highest ratio of a round to the peer's neighbouring round."""
    ratios = [ours / theirs for ours, theirs in zip(plait.rates, peer.rates, strict=False)]
    return f" ({number(min(ratios))} to {number(max(ratios))})" if len(ratios) > 1 else ""


def header(*titles: str) -> str:
    return f"{row(*titles)}\n|-|{'-:|' * (len(titles) - 1)}"


def row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"
