"""The methods of AMQP 0-9-1 with RabbitMQ's extensions. codec.py explains the layouts.

basic.deliver is encoded in frames.py.
"""

from __future__ import annotations

from gateways.amqp.codec import Method, method
from plait.wire.amqp.tables import Table


@method(10, 10, "BBFSS")
class ConnectionStart(Method, frozen=True):
    version_major: int
    version_minor: int
    server_properties: Table
    mechanisms: bytes
    locales: bytes


@method(10, 11, "FsSs")
class ConnectionStartOk(Method, frozen=True):
    client_properties: Table
    mechanism: str
    response: bytes
    locale: str


@method(10, 30, "HIH")
class ConnectionTune(Method, frozen=True):
    channel_max: int
    frame_max: int
    heartbeat: int


@method(10, 31, "HIH")
class ConnectionTuneOk(Method, frozen=True):
    channel_max: int
    frame_max: int
    heartbeat: int


@method(10, 40, "s-s-b")
class ConnectionOpen(Method, frozen=True):
    virtual_host: str


@method(10, 41, "-s")
class ConnectionOpenOk(Method, frozen=True): ...


@method(10, 50, "HsHH")
class ConnectionClose(Method, frozen=True):
    reply_code: int
    reply_text: str
    class_id: int
    method_id: int


@method(10, 51)
class ConnectionCloseOk(Method, frozen=True): ...


@method(10, 60, "s")
class ConnectionBlocked(Method, frozen=True):
    reason: str


@method(10, 61)
class ConnectionUnblocked(Method, frozen=True): ...


@method(10, 70, "Ss")
class ConnectionUpdateSecret(Method, frozen=True):
    new_secret: bytes
    reason: str


@method(10, 71)
class ConnectionUpdateSecretOk(Method, frozen=True): ...


@method(20, 10, "-s")
class ChannelOpen(Method, frozen=True): ...


@method(20, 11, "-S")
class ChannelOpenOk(Method, frozen=True): ...


@method(20, 20, "b")
class ChannelFlow(Method, frozen=True):
    active: bool


@method(20, 21, "b")
class ChannelFlowOk(Method, frozen=True):
    active: bool


@method(20, 40, "HsHH")
class ChannelClose(Method, frozen=True):
    reply_code: int
    reply_text: str
    class_id: int
    method_id: int


@method(20, 41)
class ChannelCloseOk(Method, frozen=True): ...


@method(30, 10, "-s-b")
class AccessRequest(Method, frozen=True): ...


@method(30, 11, "H")
class AccessRequestOk(Method, frozen=True):
    ticket: int


@method(40, 10, "-HssbbbbbF")
class ExchangeDeclare(Method, frozen=True):
    exchange: str
    type: str
    passive: bool
    durable: bool
    auto_delete: bool
    internal: bool
    no_wait: bool
    arguments: Table


@method(40, 11)
class ExchangeDeclareOk(Method, frozen=True): ...


@method(40, 20, "-Hsbb")
class ExchangeDelete(Method, frozen=True):
    exchange: str
    if_unused: bool
    no_wait: bool


@method(40, 21)
class ExchangeDeleteOk(Method, frozen=True): ...


@method(40, 30, "-HsssbF")
class ExchangeBind(Method, frozen=True):
    destination: str
    source: str
    routing_key: str
    no_wait: bool
    arguments: Table


@method(40, 31)
class ExchangeBindOk(Method, frozen=True): ...


@method(40, 40, "-HsssbF")
class ExchangeUnbind(Method, frozen=True):
    destination: str
    source: str
    routing_key: str
    no_wait: bool
    arguments: Table


@method(40, 51)
class ExchangeUnbindOk(Method, frozen=True): ...


@method(50, 10, "-HsbbbbbF")
class QueueDeclare(Method, frozen=True):
    queue: str
    passive: bool
    durable: bool
    exclusive: bool
    auto_delete: bool
    no_wait: bool
    arguments: Table


@method(50, 11, "sII")
class QueueDeclareOk(Method, frozen=True):
    queue: str
    message_count: int
    consumer_count: int


@method(50, 20, "-HsssbF")
class QueueBind(Method, frozen=True):
    queue: str
    exchange: str
    routing_key: str
    no_wait: bool
    arguments: Table


@method(50, 21)
class QueueBindOk(Method, frozen=True): ...


@method(50, 30, "-Hsb")
class QueuePurge(Method, frozen=True):
    queue: str
    no_wait: bool


@method(50, 31, "I")
class QueuePurgeOk(Method, frozen=True):
    message_count: int


@method(50, 40, "-Hsbbb")
class QueueDelete(Method, frozen=True):
    queue: str
    if_unused: bool
    if_empty: bool
    no_wait: bool


@method(50, 41, "I")
class QueueDeleteOk(Method, frozen=True):
    message_count: int


@method(50, 50, "-HsssF")
class QueueUnbind(Method, frozen=True):
    queue: str
    exchange: str
    routing_key: str
    arguments: Table


@method(50, 51)
class QueueUnbindOk(Method, frozen=True): ...


@method(60, 10, "IHb")
class BasicQos(Method, frozen=True):
    prefetch_size: int
    prefetch_count: int
    is_global: bool


@method(60, 11)
class BasicQosOk(Method, frozen=True): ...


@method(60, 20, "-HssbbbbF")
class BasicConsume(Method, frozen=True):
    queue: str
    consumer_tag: str
    no_local: bool
    no_ack: bool
    exclusive: bool
    no_wait: bool
    arguments: Table


@method(60, 21, "s")
class BasicConsumeOk(Method, frozen=True):
    consumer_tag: str


@method(60, 30, "sb")
class BasicCancel(Method, frozen=True):
    consumer_tag: str
    no_wait: bool


@method(60, 31, "s")
class BasicCancelOk(Method, frozen=True):
    consumer_tag: str


@method(60, 40, "-Hssbb")
class BasicPublish(Method, frozen=True):
    exchange: str
    routing_key: str
    mandatory: bool
    immediate: bool


@method(60, 50, "Hsss")
class BasicReturn(Method, frozen=True):
    reply_code: int
    reply_text: str
    exchange: str
    routing_key: str


@method(60, 70, "-Hsb")
class BasicGet(Method, frozen=True):
    queue: str
    no_ack: bool


@method(60, 71, "QbssI")
class BasicGetOk(Method, frozen=True):
    delivery_tag: int
    redelivered: bool
    exchange: str
    routing_key: str
    message_count: int


@method(60, 72, "-s")
class BasicGetEmpty(Method, frozen=True): ...


@method(60, 80, "Qb")
class BasicAck(Method, frozen=True):
    delivery_tag: int
    multiple: bool


@method(60, 90, "Qb")
class BasicReject(Method, frozen=True):
    delivery_tag: int
    requeue: bool


@method(60, 100, "b")
class BasicRecoverAsync(Method, frozen=True):
    requeue: bool


@method(60, 110, "b")
class BasicRecover(Method, frozen=True):
    requeue: bool


@method(60, 111)
class BasicRecoverOk(Method, frozen=True): ...


@method(60, 120, "Qbb")
class BasicNack(Method, frozen=True):
    delivery_tag: int
    multiple: bool
    requeue: bool


@method(85, 10, "b")
class ConfirmSelect(Method, frozen=True):
    no_wait: bool


@method(85, 11)
class ConfirmSelectOk(Method, frozen=True): ...


@method(90, 10)
class TxSelect(Method, frozen=True): ...


@method(90, 11)
class TxSelectOk(Method, frozen=True): ...


@method(90, 20)
class TxCommit(Method, frozen=True): ...


@method(90, 21)
class TxCommitOk(Method, frozen=True): ...


@method(90, 30)
class TxRollback(Method, frozen=True): ...


@method(90, 31)
class TxRollbackOk(Method, frozen=True): ...
