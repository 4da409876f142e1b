"""An AMQP client that sends exactly the frames that a test gives it."""

import socket

import pamqp.frame
from pamqp import commands
from pamqp.body import ContentBody
from pamqp.header import ContentHeader
from pamqp.heartbeat import Heartbeat

from tests.integration.amqp.broker import WAIT_S

CAPABILITIES = {"capabilities": {"connection.blocked": True, "authentication_failure_close": True}}


def encode(*frames, channel=1):
    return b"".join(each if isinstance(each, bytes) else pamqp.frame.marshal(each, channel) for each in frames)


def message(routing_key, body=b"m", **options):
    publish = commands.Basic.Publish(routing_key=routing_key, **options)
    return encode(publish, ContentHeader(body_size=len(body)), ContentBody(body))


def handshake(broker, heartbeat=0, frame_max=131_072):
    steps = (
        commands.Connection.StartOk(CAPABILITIES, "PLAIN", "\0guest\0guest"),
        commands.Connection.TuneOk(2_047, frame_max, heartbeat),
        commands.Connection.Open(broker.virtual_host),
    )
    return encode(b"AMQP\0\0\x09\x01", *steps, channel=0)


class RawClient:
    def __init__(self, broker):
        self._broker = broker
        self.socket = socket.create_connection(broker.address, WAIT_S)
        self.input = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.input.close()
        self.socket.close()

    def open(self, **tuning):
        """Open the connection and channel 1."""
        self.send(handshake(self._broker, **tuning), commands.Channel.Open())
        self.until(commands.Channel.OpenOk)
        return self

    def send(self, *frames, channel=1):
        self.socket.sendall(encode(*frames, channel=channel))

    def read(self):
        start = self.input.read(7)
        assert start, "the broker closed the connection"
        rest = self.input.read(int.from_bytes(start[3:], "big") + 1)
        return Heartbeat() if start[0] == 8 else pamqp.frame.unmarshal(start + rest)[2]

    def until(self, kind):
        while not isinstance(frame := self.read(), kind):
            assert not isinstance(frame, commands.Connection.Close | commands.Channel.Close), frame.reply_text
        return frame
