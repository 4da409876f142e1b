"""Regions. All share the same queues and topics, unless the gateway has a home region (`--sqs-region`).

Then NAME in another region is the Plait queue or exchange REGION/NAME. No name in AWS has a slash. Handlers work
with these stored names, and `Request` translates from and to the names, URLs and ARNs of clients.
"""

from __future__ import annotations

import re

import structlog

from gateways.sqs.addresses import DEFAULT_REGION

_REGION = re.compile("[a-z]{2,4}(?:-[a-z]{1,16}){1,2}-[0-9]{1,2}")
"""The form of AWS's regions. Any other, such as "local", stands for the home region."""


class Regions:
    def __init__(self, home: str = "") -> None:
        self.home = home
        self.default = home or DEFAULT_REGION
        """The region of an unsigned request."""
        self._creators: set[str] = set()  # at most two

    def stored(self, region: str, name: str) -> str:
        return f"{region}/{name}" if self.home and self._is_other(region) else name

    def split(self, stored: str) -> tuple[str, str]:
        """Return the region and the client's name. The region is empty if all regions share the name."""
        region, _, name = stored.partition("/")
        return (region, name) if self.home and name and self._is_other(region) else (self.home, stored)

    def are_same(self, first: str, second: str) -> bool:
        return self.stored(first, "") == self.stored(second, "")

    def note_create(self, region: str) -> None:
        """Warn once when a second region creates something, because its program may expect separate queues."""
        if self.home or len(self._creators) > 1:
            return
        self._creators.add(region)
        if len(self._creators) > 1:
            structlog.get_logger("plait.gateways.sqs").warning(
                "clients of several regions share the same queues and topics",
                regions=sorted(self._creators),
                fix="set --sqs-region to keep regions apart",
            )

    def _is_other(self, region: str) -> bool:
        return region != self.home and _REGION.fullmatch(region) is not None
