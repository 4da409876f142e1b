"""An HTTP session without a socket."""

from unittest.mock import Mock

from gateways.common.http.messages import HttpResponse
from gateways.common.http.session import HttpSession
from gateways.common.limits import ListenerLimits


class ScriptedHttp:
    """Echoes each request's body, or leaves the request in `requests` without a response if `hold` is set."""

    body_bytes_max = 1000

    def __init__(self, hold=False, **limits):
        self.hold = hold
        self.requests = []
        self.driver = Mock()
        self.session = HttpSession(self, ListenerLimits(**limits), self.driver)

    def handle(self, request):
        self.requests.append(request)
        if not self.hold:
            request.respond(HttpResponse(200, b"", request.body))

    def refusal(self, status, message, headers):
        return HttpResponse(status, b"", message.encode())

    def send(self, data, piece_bytes=1 << 20):
        for start in range(0, len(data), piece_bytes):
            self.session.receive(data[start : start + piece_bytes])
        self.driver.on_internal_error.assert_not_called()
        return self.output()

    def output(self):
        return b"".join(iter(self.session.write_buffer.take, b""))


def post(body=b"", headers=b""):
    return b"POST / HTTP/1.1\r\n%sContent-Length: %d\r\n\r\n%s" % (headers, len(body), body)


def chunked(*chunks):
    body = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in (*chunks, b""))
    return b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n" + body


def ok(body=b"", headers=b""):
    return b"HTTP/1.1 200 OK\r\n%sContent-Length: %d\r\n\r\n%s" % (headers, len(body), body)
