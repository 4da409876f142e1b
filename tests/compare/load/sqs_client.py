"""A minimal SQS client for the JSON protocol. An SDK needs more CPU time per request than the servers do."""

from __future__ import annotations

import asyncio
import json
import re

AUTHORIZATION = (
    "AWS4-HMAC-SHA256 Credential=x/20260101/us-east-1/sqs/aws4_request, SignedHeaders=host, Signature=0"
)
"""No server checks the signature, but moto reads the service and region from it."""
CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)")


class Connection(asyncio.Protocol):
    """Sends one request at a time, and reconnects if the server does not keep the connection alive."""

    def __init__(self, host, port):
        self._host = host
        self._port = port
        self._transport = self._response = None
        self._received = b""
        self._closed = None
        self._head = (
            f"POST / HTTP/1.1\r\nHost: {host}:{port}\r\nAuthorization: {AUTHORIZATION}\r\n"
            "Content-Type: application/x-amz-json-1.0\r\nX-Amz-Target: AmazonSQS.%b\r\n"
            "Content-Length: %d\r\n\r\n%b"
        ).encode()

    async def connect(self):
        loop = asyncio.get_running_loop()
        if self._closed is not None:
            await self._closed
        self._closed = loop.create_future()
        self._transport, _ = await loop.create_connection(lambda: self, self._host, self._port)

    async def call(self, action, **parameters):
        if self._transport is None or self._transport.is_closing():
            await self.connect()
        body = json.dumps(parameters).encode()
        self._response = asyncio.get_running_loop().create_future()
        self._transport.write(self._head % (action.encode(), len(body), body))
        status, body = await self._response
        result = json.loads(body or b"{}") if status == b"200" else None
        if result is None or result.get("Failed"):
            raise RuntimeError(f"{action} failed with status {status.decode()}: {body!r}")
        return result

    def close(self):
        if self._transport is not None:
            self._transport.close()

    def data_received(self, data):
        self._received += data
        head, complete, body = self._received.partition(b"\r\n\r\n")
        head = head.lower()
        if complete and len(body) >= int(CONTENT_LENGTH.search(head)[1]):
            self._received = b""
            if b"\r\nconnection: close" in head:
                self._transport.close()
            if not self._response.done():
                self._response.set_result((head[9:12], body))

    def connection_lost(self, error):
        self._closed.set_result(None)
        if self._response is not None and not self._response.done():
            self._response.set_exception(error or ConnectionError("the server closed the connection"))


class Client:
    def __init__(self, stack, host, port, nodes):
        self._host = host
        self._stack, self._port = stack, port
        self._urls = {}
        self._tasks = []

    async def connect(self):
        connection = Connection(self._host, self._port)
        await connection.connect()
        self._stack.callback(connection.close)
        return connection

    async def queue_url(self, name):
        if name not in self._urls:
            connection = await self.connect()
            self._urls[name] = (await connection.call("CreateQueue", QueueName=name))["QueueUrl"]
        return self._urls[name]

    async def sender(self, name):
        url, connection = await self.queue_url(name), await self.connect()
        return lambda body: connection.call("SendMessage", QueueUrl=url, MessageBody=body.hex()[: len(body)])

    def in_background(self, coroutine):
        """Start a task that runs until `delete_all`."""
        self._tasks.append(asyncio.create_task(coroutine))
        return self._tasks[-1]

    async def delete_all(self):
        for task in self._tasks:
            task.cancel()
        connection = await self.connect()
        for url in self._urls.values():
            await connection.call("DeleteQueue", QueueUrl=url)
