"""The account of a RabbitMQ stream compares the replica that the mirror reads with its leader's count."""

from types import SimpleNamespace

import pytest

from plait.tools.mirror.account import OFFSETS, Account, Fate
from plait.tools.mirror.amqp.accounts import QueueAccounts
from plait.tools.mirror.amqp.brokers import Brokers
from plait.tools.mirror.amqp.rabbitmq import Listed
from plait.tools.mirror.amqp.topology import Queue
from plait.tools.mirror.link import Item, Task
from plait.wire.mirror.queue_rules import VirtualHost


@pytest.mark.parametrize(("counted", "missing"), [(10, 5), (5, 0), (3, 0), (None, 0)])
def test_a_replica_that_is_behind_its_leader_is_an_objection(counted, missing):
    plait = SimpleNamespace(run=lambda operation: VirtualHost())
    context = SimpleNamespace(is_inbound=True, local={}, namespace="", plait=plait)
    listed = Listed({"events": Queue("events", "stream", messages=counted)}, VirtualHost())
    task = Task(Item("events", is_queue=False), "events")
    account = Account()
    QueueAccounts(context, Brokers(context, listed), None, [task]).add_unreplicated(
        account, task, readable=5, reads_leader=lambda _: False
    )
    assert account.count(Fate.WAITING, OFFSETS) == missing
