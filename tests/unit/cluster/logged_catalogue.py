"""A catalogue with its log, for the tests of what commands do to it."""

from __future__ import annotations

from typing import Any

from cluster.catalogue.machine import Catalogue, Result
from cluster.model.commands import Bootstrap, Command, RegisterNode, encode_command
from cluster.model.features import FEATURES
from plait.wire.errors import PlaitError


class House:
    """Commands go in as they go through a log; `refused` also sees to it that nothing was changed."""

    def __init__(self, founded: bool = True) -> None:
        self.catalogue = Catalogue()
        self.index = 0
        if founded:
            self.do(Bootstrap("here", 1))

    def do(self, command: Command) -> Result:
        self.index += 1
        return self.catalogue.apply_command(self.index, encode_command(command))

    def value(self, command: Command) -> Any:
        result = self.do(command)
        assert result.error is None, result.error
        return result.value

    def changes(self, command: Command) -> bool:
        """Whether the command, which is carried out, changes anything."""
        result = self.do(command)
        assert result.error is None, result.error
        return result.changed

    def refused(self, command: Command, error: type[PlaitError]) -> PlaitError:
        before = self.catalogue.version
        result = self.do(command)
        assert isinstance(result.error, error), result
        assert (result.value, result.changed, self.catalogue.version) == (None, False, before)
        return result.error

    def restored(self) -> Catalogue:
        """Another catalogue, that this one's snapshot was given to."""
        other = Catalogue()
        other.restore(self.catalogue.snapshot())
        assert other.snapshot() == self.catalogue.snapshot()
        return other


def modern() -> House:
    """A cluster whose nodes know all that this version does."""
    house = House()
    house.do(RegisterNode(1, "n1", 2, 1, "n1:1", "n1:2", "", FEATURES))
    return house
