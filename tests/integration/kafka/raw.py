"""A client that sends single requests, for versions and errors that real clients do not produce."""

import socket
import struct
from functools import cache

from gateways.kafka.codec import compile_decoder, compile_encoder
from gateways.kafka.frames import API_VERSIONS_KEY


@cache
def _encoder(api, version):
    return compile_encoder(api.request, version, version in api.flexible)


@cache
def _decoder(api, version):
    return compile_decoder(api.response, version, version in api.flexible)


def encode_request(api, version, body, correlation_id=0):
    flexible = version in api.flexible
    header = bytearray(struct.pack(">hhih3s", api.key, version, correlation_id, 3, b"raw") + bytes(flexible))
    frame = b"".join(_encoder(api, version)(body, header))
    return struct.pack(">i", len(frame)) + frame


def decode_response(api, version, frame):
    flexible = version in api.flexible
    start = 4 + (flexible and api.key != API_VERSIONS_KEY)
    return _decoder(api, version)(memoryview(frame), start)


class RawClient:
    def __init__(self, address, tls=None):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=30)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self._input = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self._input.close()
        self.socket.close()

    def call(self, api, version, /, **body):
        self.send(api, version, **body)
        return self.receive(api, version)

    def send(self, api, version, /, **body):
        self.socket.sendall(encode_request(api, version, body))

    def receive(self, api, version):
        """Return the next response, or None if the broker closed the connection."""
        frame = self.receive_frame()
        return None if frame is None else decode_response(api, version, frame)

    def receive_frame(self):
        size = self._input.read(4)
        return self._input.read(int.from_bytes(size)) if size else None
