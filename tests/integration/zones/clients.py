"""Wire-level clients for simulated streams. They never retry. Requests can be pipelined with `send`."""

import json
from collections import deque
from typing import NamedTuple

import pamqp.frame
import trio
from pamqp.commands import Basic, Channel, Confirm, Connection

from gateways.kafka.schemas.sasl import SASL_AUTHENTICATE, SASL_HANDSHAKE
from tests.compare.load.sqs_client import AUTHORIZATION, CONTENT_LENGTH
from tests.integration.amqp.raw import CAPABILITIES, encode, message
from tests.integration.kafka.raw import decode_response, encode_request

SILENCE_S_MAX = 120


class Refused(Exception):
    """The broker answered with an error."""


class StreamClient:
    """Reads raise EOFError if the broker closes the connection, and trio.TooSlowError if it stays silent."""

    def __init__(self, stream):
        self._stream = stream
        self._input = bytearray()

    async def close(self):
        await self._stream.aclose()

    async def _read(self, size_bytes):
        while len(self._input) < size_bytes:
            await self._fill()
        data = bytes(self._input[:size_bytes])
        del self._input[:size_bytes]
        return data

    async def _read_until(self, end):
        while end not in self._input:
            await self._fill()
        data = await self._read(self._input.index(end) + len(end))
        return data.removesuffix(end)

    async def _fill(self):
        with trio.fail_after(SILENCE_S_MAX):
            data = await self._stream.receive_some()
        if not data:
            raise EOFError("the broker closed the connection")
        self._input += data


class Delivery(NamedTuple):
    tag: int
    body: bytes


class AmqpClient(StreamClient):
    """One channel in confirm mode, for one task at a time. Methods are those of `pamqp.commands`."""

    def __init__(self, stream):
        super().__init__(stream)
        self._published = 0
        self._unconfirmed = set()
        self._nacked = set()
        self._deliveries = deque()
        self._replies = deque()

    async def open(self, user, password):
        await self.call(b"AMQP\0\0\x09\x01")
        await self.call(Connection.StartOk(CAPABILITIES, "PLAIN", f"\0{user}\0{password}"), channel=0)
        await self.send(Connection.TuneOk(channel_max=1, frame_max=131_072, heartbeat=0), channel=0)
        await self.call(Connection.Open("/"), channel=0)
        await self.call(Channel.Open())
        await self.call(Confirm.Select())

    async def send(self, method, channel=1):
        await self._stream.send_all(encode(method, channel=channel))

    async def call(self, method, channel=1):
        await self.send(method, channel)
        while not self._replies:
            await self._receive()
        return self._replies.popleft()

    async def publish(self, routing_key, body=b"m", **options):
        """Send a message that fits in one frame. Return its number for `confirmed`, without waiting."""
        self._published += 1
        self._unconfirmed.add(self._published)
        await self.send(message(routing_key, body, **options))
        return self._published

    async def confirmed(self, number):
        """Wait for the confirm of a publish. Return False if it is a nack."""
        while number in self._unconfirmed:
            await self._receive()
        return number not in self._nacked

    async def delivery(self):
        while not self._deliveries:
            await self._receive()
        return self._deliveries.popleft()

    async def _receive(self):
        match method := await self._read_frame():
            case Connection.Close() | Channel.Close():
                raise Refused(method.reply_text)
            case Connection.Blocked() | Connection.Unblocked():
                pass
            case Basic.Ack() | Basic.Nack():
                self._on_confirm(method)
            case Basic.Deliver() | Basic.GetOk():
                self._deliveries.append(Delivery(method.delivery_tag, await self._read_body()))
            case _:
                self._replies.append(method)

    def _on_confirm(self, method):
        numbers = {method.delivery_tag}
        if method.multiple:
            numbers = {each for each in self._unconfirmed if each <= method.delivery_tag}
        self._unconfirmed -= numbers
        if isinstance(method, Basic.Nack):
            self._nacked |= numbers

    async def _read_body(self):
        header = await self._read_frame()
        body = b""
        while len(body) < header.body_size:
            body += (await self._read_frame()).value
        return body

    async def _read_frame(self):
        start = await self._read(7)
        rest = await self._read(int.from_bytes(start[3:]) + 1)
        return pamqp.frame.unmarshal(start + rest)[2]


class KafkaClient(StreamClient):
    """The caller checks the error codes."""

    async def log_in(self, user, password):
        await self.call(SASL_HANDSHAKE, 1, mechanism="PLAIN")
        response = await self.call(SASL_AUTHENTICATE, 2, auth_bytes=f"\0{user}\0{password}".encode())
        if response.error_code:
            raise Refused(response.error_message)

    async def call(self, api, version, /, **fields):
        await self.send(api, version, **fields)
        return await self.receive(api, version)

    async def send(self, api, version, /, **fields):
        await self._stream.send_all(encode_request(api, version, fields))

    async def receive(self, api, version):
        size_bytes = int.from_bytes(await self._read(4))
        return decode_response(api, version, await self._read(size_bytes))


class SqsClient(StreamClient):
    """Concurrent requests need a client each."""

    def __init__(self, stream, address):
        super().__init__(stream)
        self._address = address

    async def call(self, action, **parameters):
        body = json.dumps(parameters)
        lines = [
            "POST / HTTP/1.1",
            f"Host: {self._address}",
            f"Authorization: {AUTHORIZATION}",
            f"X-Amz-Target: AmazonSQS.{action}",
            "Content-Type: application/x-amz-json-1.0",
            f"Content-Length: {len(body)}",
            "",
            body,
        ]
        await self._stream.send_all("\r\n".join(lines).encode())
        head = await self._read_until(b"\r\n\r\n")
        size_bytes = int(CONTENT_LENGTH.search(head.lower())[1])
        response = await self._read(size_bytes)
        if not head.startswith(b"HTTP/1.1 200"):
            raise Refused(response.decode())
        return json.loads(response or b"{}")


class RedisClient(StreamClient):
    """Speaks RESP2."""

    async def call(self, *words):
        await self.send(*words)
        return await self.receive()

    async def send(self, *words):
        await self.send_all([words])

    async def send_all(self, commands):
        encoded = b""
        for words in commands:
            encoded += b"*%d\r\n" % len(words)
            for word in words:
                data = word if isinstance(word, bytes) else str(word).encode()
                encoded += b"$%d\r\n%s\r\n" % (len(data), data)
        await self._stream.send_all(encoded)

    async def pipeline(self, commands):
        await self.send_all(commands)
        return [await self.receive() for _ in commands]

    async def receive(self):
        reply = await self.receive_or_error()
        if isinstance(reply, Refused):
            raise reply
        return reply

    async def receive_or_error(self):
        line = await self._read_until(b"\r\n")
        match line[:1], line[1:]:
            case b"+", text:
                return text
            case b":", number:
                return int(number)
            case b"$" | b"*", b"-1":
                return None
            case b"$", size_bytes:
                data = await self._read(int(size_bytes) + 2)
                return data.removesuffix(b"\r\n")
            case b"*", length:
                return [await self.receive_or_error() for _ in range(int(length))]
        return Refused(line[1:].decode())
