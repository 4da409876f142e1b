"""The parts of a queue's account that RabbitMQ and SQS share.

The mirror empties a queue, so everything that the source still has is not copied yet.
"""

from __future__ import annotations

from plait.common.plural import plural
from plait.tools.mirror.account import MESSAGES, Account, Fate, Share, Unit
from plait.tools.mirror.context import Context
from plait.tools.mirror.link import MirrorError, Task

DEAD_LETTERS = Unit("possible dead letter", "possible dead letters")
DELAYED = "they are delayed, and can be moved only when they are due"
HELD_BY_CLIENTS = "a client of the source holds unacknowledged messages"
BEING_DEAD_LETTERED = (
    "they wait to be dead-lettered or retried; make room for them where they are going, or finish its mirror"
)


def account_of_plaits_queue(context: Context, name: str) -> Account:
    account = Account()
    for status in context.inspect_queue(name):
        account.add(
            MESSAGES,
            status.messages + status.dead_letters,
            Share(Fate.WAITING, max(0, status.messages - status.leased - status.delayed)),
            Share(Fate.WAITING, status.leased, HELD_BY_CLIENTS),
            Share(Fate.WAITING, status.delayed, DELAYED),
            Share(Fate.WAITING, status.dead_letters, BEING_DEAD_LETTERED),
        )
    return account


def add_feeder(account: Account, feeder: str, messages: int) -> None:
    """Add the messages of a queue whose dead letters go to this one. They could arrive after the finish."""
    cause = f"{feeder} may still send them here; mirror it too, or let it drain"
    account.add(DEAD_LETTERS, messages, Share(Fate.WAITING, messages, cause))


def check_moved_safely(task: Task, refusal: str, copied_when_read: int) -> None:
    """Raise MirrorError if the settings are unsafe, and messages have moved since they were last read as safe."""
    if not refusal:
        task.copied_when_checked = copied_when_read
    elif moved := task.copied - task.copied_when_checked:
        raise MirrorError(
            f"{plural(moved, 'message')} moved around a change of its settings, and may not be kept, "
            f"so the next mirror needs --force: {refusal}"
        )
