"""How full each host's disk is and how busy each node's core, and which moves would even them out.

A *place* is a host's disk or a node's core, and a *survey* is one measurement of all places. A move takes a
partition from a *donor* place to a *recipient*.

A place is *overloaded* once it has been more than a margin above the mean for several surveys in a row. It then
gives up partitions until it is within half that margin, its *limit*. Two rules keep partitions from moving back
and forth:

- A move for load leaves its recipient clearly below where the donor was.
- A move for another goal, such as equal counts, must not raise its recipient noticeably above the mean.

Moves for load therefore come to an end. Take each place's excess over the limit, squared: every move for load
lowers the sum of these, and no other move raises it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from msgspec import Struct

SURVEYS_IN_A_ROW = 3


class Margin(Struct, frozen=True):
    """How far above the mean level a place may be: `percent` of the mean, kept between `least` and `most`."""

    percent: int
    least: float
    most: float


class Usage:
    """One resource. A place is a host or a node, and its level is what it uses, divided by its capacity."""

    def __init__(
        self,
        amounts: Mapping[int, float],
        used: Mapping[int, float],
        capacities: Mapping[int, float],
        margin: Margin,
    ) -> None:
        """`amounts` is how much each Raft group (partition) uses. `used` and `capacities` are by place."""
        self.amounts = amounts
        self.has_refused = False
        """Whether `allows` has prevented a move, which may become possible later."""
        self._capacities = capacities
        self._used = {place: used.get(place, 0) for place in capacities}
        self._mean = sum(self._used.values()) / max(1, sum(capacities.values()))
        self._margin = min(max(self._mean * margin.percent / 100, margin.least), margin.most)
        self._limit = self._mean + self._margin / 2
        self._about_mean = self._mean + margin.least / 2
        """The highest level that is not noticeably above the mean."""
        self._surveys_above: dict[int, int] = {}
        """Maps each place whose level is too high to the number of surveys in a row in which it was."""

    def count_survey(self, previous: Usage | None, places: Collection[int]) -> None:
        """Count one more survey for each of `places` whose level is too high. Only those can become overloaded.

        The counts continue from the `previous` survey. Any other place starts again at 0.
        """
        before = previous._surveys_above if previous is not None else {}
        for place in places:
            surveys = before.get(place, 0)
            was_overloaded = surveys >= SURVEYS_IN_A_ROW
            # It takes the whole margin to become overloaded, but a place stays so until it is down to the limit.
            threshold = self._limit if was_overloaded else self._mean + self._margin
            if self.level(place) > threshold:
                self._surveys_above[place] = surveys + 1

    def level(self, place: int, added: float = 0) -> float:
        """Return a place's level with `added` more in use. A place that has not reported counts as average."""
        if place not in self._capacities:
            return self._mean
        return (self._used[place] + added) / self._capacities[place]

    def is_overloaded(self, place: int) -> bool:
        return self._surveys_above.get(place, 0) >= SURVEYS_IN_A_ROW and self.level(place) > self._limit

    def has_overload(self) -> bool:
        return any(map(self.is_overloaded, self._surveys_above))

    def level_with(self, group: int, place: int) -> float:
        return self.level(place, self.amounts.get(group, 0))

    def has_room(self, group: int, place: int) -> bool:
        """Return whether a place could take a group without getting noticeably above the mean."""
        if group not in self.amounts:  # the group's use is unknown, so only require a place within its limit
            return self.level(place) <= self._limit
        return place in self._capacities and self.level_with(group, place) <= self._about_mean

    def relieves(self, group: int, donor: int, recipient: int) -> bool:
        """Return whether the donor is overloaded, and the move leaves the recipient clearly below its level."""
        if group not in self.amounts or recipient not in self._capacities or not self.is_overloaded(donor):
            return False
        return self.level_with(group, recipient) <= self.level(donor) - self._margin / 2

    def allows(self, group: int, recipient: int) -> bool:
        """Like `has_room`, but a refusal is noted in `has_refused`."""
        if self.has_room(group, recipient):
            return True
        self.has_refused = True
        return False

    def move(self, group: int, before: Collection[int], after: Collection[int]) -> None:
        for place in self._used.keys() & before:
            self._used[place] -= self.amounts.get(group, 0)
        for place in self._used.keys() & after:
            self._used[place] += self.amounts.get(group, 0)


class Survey(Struct, frozen=True):
    disks: Usage
    """Stored bytes, by host."""
    cores: Usage
    """Requests per second to leaders, by node."""

    def count_as_moved(
        self, group: int, before: list[int], after: list[int], host_of: Callable[[int], int]
    ) -> None:
        """Move a group's load. Both lists have the group's nodes, with the preferred leader first."""
        self.disks.move(group, set(map(host_of, before)), set(map(host_of, after)))
        self.cores.move(group, before[:1], after[:1])  # only the leader's core counts


def no_survey() -> Survey:
    """Return a survey without measurements, which neither asks for a move nor prevents one."""
    return Survey(Usage({}, {}, {}, Margin(0, 0, 0)), Usage({}, {}, {}, Margin(0, 0, 0)))
