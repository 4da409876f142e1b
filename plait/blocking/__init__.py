"""The synchronous client: the same API without `async` and `await`.

    with plait.blocking.connect("127.0.0.1:4150") as client:
        orders = client.queue("orders")
        orders.publish(b"one")
        for message in orders.consume():
            message.ack()

Each method calls its async counterpart on an event loop in a background thread, and shares its signature and
docstring. `Producer.send`, `ack_soon` and iterators pass items between the threads in batches.
"""

from plait.blocking.client import Client, connect
from plait.blocking.consumer import Consumer, Leased
from plait.blocking.destinations import Queue, SharedSubscription, Topic
from plait.blocking.exchange import Exchange
from plait.blocking.producer import Producer
from plait.blocking.reader import GroupSubscription, Reader, Subscription
from plait.blocking.receive import ReceivedMessage
from plait.blocking.transaction import Transaction

__all__ = [
    "Client",
    "Consumer",
    "Exchange",
    "GroupSubscription",
    "Leased",
    "Producer",
    "Queue",
    "Reader",
    "ReceivedMessage",
    "SharedSubscription",
    "Subscription",
    "Topic",
    "Transaction",
    "connect",
]
