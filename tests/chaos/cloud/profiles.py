"""The named delays that scripts/compare, scripts/chaos and scripts/simulate share."""

from __future__ import annotations

import argparse
import math
from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class Profile:
    round_trip_ms: float = 0
    """Between hosts in different zones."""
    sync_ms: float = 0
    disk_mb_per_s: float = 0
    """0 means no cap."""

    def __str__(self) -> str:
        text = f"{self.round_trip_ms:g} ms between zones, {self.sync_ms:g} ms per sync"
        if self.disk_mb_per_s:
            text += f", disks capped at {self.disk_mb_per_s:g} MB/s"
        return text


NO_DELAYS = Profile()
PROFILES = {
    "zones": Profile(round_trip_ms=1.5, sync_ms=2),
    "slow-disks": Profile(round_trip_ms=1.5, sync_ms=10),
    "regions": Profile(round_trip_ms=40, sync_ms=2),
}


def add_options(parser: argparse.ArgumentParser) -> None:
    described = "; ".join(f"{name}: {profile}" for name, profile in PROFILES.items())
    parser.add_argument("--profile", choices=PROFILES, help=described)
    parser.add_argument("--disk-mb-per-s", type=positive, default=0, metavar="N", help="cap each disk's bandwidth")


def chosen(options: argparse.Namespace, default: Profile = NO_DELAYS) -> Profile:
    profile = PROFILES.get(options.profile, default)
    return replace(profile, disk_mb_per_s=options.disk_mb_per_s)


def positive(text: str) -> float:
    number = float(text)
    if not 0 < number < math.inf:
        raise argparse.ArgumentTypeError(f"must be a number above 0, got {text}")
    return number
