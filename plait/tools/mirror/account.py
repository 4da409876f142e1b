"""The account of one queue, topic or stream: what the source has, and where each part of that is.

The dry run, `--once`, `finish` and `verify` all judge a name by its account. It starts from the source's own
totals, so whatever a link fails to explain shows as a remainder.

Rule: a name is complete only if every total is in the target or consumed there, and nothing is in doubt.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum

from plait.common.plural import plural


class Fate(Enum):
    IN_TARGET = "in the target"
    CONSUMED = "consumed or expired in the target"
    WAITING = "not copied yet"
    """It leaves the source once its cause has ended: a running mirror copies it, or a client takes it."""
    LEFT_BEHIND = "left behind"
    """No mirror will copy it, unless the operator changes something."""


@dataclass(frozen=True)
class Unit:
    one: str
    many: str

    def count(self, number: int) -> str:
        return plural(number, self.one, self.many)


MESSAGES = Unit("message", "messages")
OFFSETS = Unit("offset", "offsets")
ENTRIES = Unit("entry", "entries")
GROUPS = Unit("group", "groups")


@dataclass(frozen=True)
class Share:
    """A part of a total."""

    fate: Fate
    count: int
    cause: str = ""


@dataclass(frozen=True)
class Tally:
    unit: Unit
    total: int
    shares: tuple[Share, ...]

    @property
    def unexplained(self) -> int:
        return self.total - sum(share.count for share in self.shares)


@dataclass
class Account:
    tallies: list[Tally] = field(default_factory=list)
    doubts: list[str] = field(default_factory=list)
    """What cannot be read, or contradicts the copy."""

    def add(self, unit: Unit, total: int, *shares: Share) -> None:
        assert all(share.count >= 0 for share in shares), "a negative share could hide another"
        self.tallies.append(Tally(unit, total, tuple(share for share in shares if share.count)))

    def count(self, fate: Fate, *units: Unit) -> int:
        tallies = [tally for tally in self.tallies if tally.unit in units]
        return sum(share.count for tally in tallies for share in tally.shares if share.fate is fate)

    def objections(self) -> list[str]:
        """Return why the name is not complete, or nothing if it is."""
        if not self.tallies and not self.doubts:
            return ["nothing is known about it"]
        return [*self.lasting_objections(), *self._describe(Fate.WAITING), *self._unexplained()]

    def lasting_objections(self) -> list[str]:
        """Return the objections that copying would not remove."""
        return [*dict.fromkeys(self.doubts), *self._describe(Fate.LEFT_BEHIND)]

    def waits(self) -> list[str]:
        """Describe what a mirror could not copy at once."""
        return [
            _describe_share(tally.unit, share)
            for tally in self.tallies
            for share in tally.shares
            if share.fate is Fate.WAITING and share.cause
        ]

    def of_skipped(self, reason: str) -> Account:
        """Return this account for a name that is not mirrored, with `reason` as the cause of all that waits."""
        skipped = Account(doubts=self.doubts)
        for tally in self.tallies:
            shares = [
                Share(Fate.WAITING, share.count, reason) if share.fate is Fate.WAITING else share
                for share in tally.shares
            ]
            skipped.add(tally.unit, tally.total, *shares)
        return skipped

    def _describe(self, fate: Fate) -> list[str]:
        return [
            _describe_share(tally.unit, share)
            for tally in self.tallies
            for share in tally.shares
            if share.fate is fate
        ]

    def _unexplained(self) -> list[str]:
        return [
            f"the source has {tally.unit.count(tally.total)}, but the mirror can account for "
            f"{tally.total - tally.unexplained:,}; a client may have changed the copy"
            for tally in self.tallies
            if tally.unexplained
        ]


def _describe_share(unit: Unit, share: Share) -> str:
    verb = "is" if share.count == 1 else "are"
    text = f"{unit.count(share.count)} {verb} {share.fate.value}"
    return f"{text}: {share.cause}" if share.cause else text


def summarize(accounts: list[Account]) -> list[str]:
    """Return one line for each unit, such as "the source has 7 offsets: 5 in the target, 2 not copied yet"."""
    units = dict.fromkeys(tally.unit for account in accounts for tally in account.tallies)
    lines = []
    for unit in units:
        total = sum(tally.total for account in accounts for tally in account.tallies if tally.unit == unit)
        counts = {fate: sum(account.count(fate, unit) for account in accounts) for fate in Fate}
        parts = [f"{count:,} {fate.value}" for fate, count in counts.items() if count]
        line = f"the source has {unit.count(total)}"
        lines.append(f"{line}: {', '.join(parts)}" if parts else line)
    return lines
