"""Checker for transactions: each is atomic, and each stored order is processed exactly once.

Beginning a transaction fences earlier ones with the same id that have not yet requested a commit. All facts come
from the clients in transaction_clients.py.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from plait.client.messages.types import Leased
from tests.history.ledger import ACKNOWLEDGED, IN_FLIGHT, Book, Broken, Place

ORDERS = "orders"
"""The queue that transactions take from."""
INVOICES = "invoices"
"""The topic that they publish to."""
MAILS = "mails"
"""The queue that they publish to."""


@dataclass(eq=False, slots=True)
class TransactionRecord:
    """One transaction."""

    name: str
    who: str
    number: int
    asked: bool = False
    """Whether the client requested a commit."""
    followed: bool = False
    """Another one was begun with its name before that."""
    published: dict[bytes, Book] = field(default_factory=dict)
    """Values, and what they were published to."""
    orders: dict[bytes, tuple[Place, int]] = field(default_factory=dict)
    """What it has acknowledged: where that is, and which delivery it was."""

    def __str__(self) -> str:
        return f"{self.who}'s transaction {self.number}"


@dataclass(slots=True)
class Committed(Book):
    """Of a topic or queue that transactions publish to."""

    deals: dict[bytes, TransactionRecord] = field(default_factory=dict)
    """By value."""

    def seen(self, value: bytes, place: Place) -> None:
        """See Book. Nobody sees what nobody wants to have committed yet."""
        deal = self.deals.get(value)
        if deal is not None and not deal.asked:
            self.broken(f"{self.name}: {place} of {deal} is seen, and nobody has asked for the commit")
        super(Committed, self).seen(value, place)


class TransactionLedger:
    """All transactions of a run."""

    def __init__(self, broken: Broken) -> None:
        self.orders = Book(ORDERS, broken)
        self.invoices = Committed(INVOICES, broken)
        self.mails = Committed(MAILS, broken)
        self.picked = Book("picked invoices", broken)
        """Of the subscription that wants some of them."""
        self._broken = broken
        self._all: list[TransactionRecord] = []
        self._newest: dict[str, TransactionRecord] = {}
        """By name."""
        self._came: dict[tuple[str, int], int] = {}
        """By partition and producer, the newest epoch that has come there."""
        self._ended: dict[tuple[str, int], int] = {}
        """And the newest one whose end has."""

    def came(self, partition: str, producer: int, epoch: int) -> None:
        """A partition's log has the beginning of a transaction: the end of the one before it stands there, too."""
        former = self._came.get((partition, producer), -1)
        if self._ended.get((partition, producer), -1) < former < epoch:
            self._broken(f"{partition}: epoch {epoch} of producer {producer} begins, and {former} has not ended")
        self._came[partition, producer] = max(former, epoch)

    def ended(self, partition: str, producer: int, epoch: int) -> None:
        """A partition's log has the end of a transaction."""
        self._ended[partition, producer] = max(self._ended.get((partition, producer), -1), epoch)

    def begun(self, name: str, who: str) -> TransactionRecord:
        """Record a confirmed begin. Only one program uses a transaction id at a time."""
        former = self._newest.get(name)
        if former is not None and not former.asked:
            former.followed = True
        deal = self._newest[name] = TransactionRecord(name, who, len(self._all))
        self._all.append(deal)
        return deal

    def publishing(self, deal: TransactionRecord, book: Committed, value: bytes, number: int) -> None:
        """It publishes a value that nobody published before, the so-manieth of its program."""
        deal.published[value] = book
        book.deals[value] = deal
        book.begin(value, deal.who, number)

    def asking(self, deal: TransactionRecord, orders: list[Leased]) -> None:
        """Its commit is asked for, with these acknowledgements."""
        deal.asked = True
        for order in orders:
            place = order.partition, order.offset
            deal.orders[order.value] = place, order.deliveries
            self.orders.acknowledging(place)

    def committed(self, deal: TransactionRecord) -> None:
        """Record a confirmed commit."""
        if deal.followed:
            self._broken(f"{deal} is committed; before that was asked for, another one was begun as {deal.name}")
        for value, book in deal.published.items():
            book.stored(value)
        for place, deliveries in deal.orders.values():
            self.orders.done(place, deliveries)

    def given_up(self, deal: TransactionRecord) -> None:
        """Record that the transaction was aborted, or that its commit was never requested."""
        for value, book in deal.published.items():
            book.refused(value)
        for place, _ in deal.orders.values():
            self.orders.not_done(place)

    def finish(self, invoices: dict[int, list[tuple[int, bytes]]]) -> None:
        """All have ended, both queues are empty, and the topic has this, (offset, value) by partition."""
        self.invoices.finish(invoices, gaps=True)
        self.mails.finish_queue()
        self.orders.finish_queue()
        there = {*self.invoices.places.values(), *self.mails.places.values()}
        answers = dict.fromkeys(self.orders.values, 0)
        for deal in self._all:
            found = sum(value in there for value in deal.published)
            if found not in (0, len(deal.published)):
                self._broken(f"{found} of the {len(deal.published)} values of {deal} are there")
            for order in deal.orders if found else ():
                answers[order] += 1
        for order, count in answers.items():
            one = self.orders.values[order]
            stored = one.fate == ACKNOWLEDGED or (one.fate == IN_FLIGHT and one.place is not None)
            if count != stored:
                self._broken(f"{order[:40]!r} is answered {count} times, and was stored {int(stored)} times")
