"""An S3 server on loopback with the refusals of stores that MinIO cannot imitate."""

import re
import ssl
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

CHECKSUM = "x-amz-checksum-sha256"


class StandIn(ThreadingHTTPServer):
    def __init__(self, certificate=None):
        """With a `certificate` from trustme, it serves HTTPS."""
        super().__init__(("127.0.0.1", 0), _Handler)
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            certificate.configure_cert(context)
            self.socket = context.wrap_socket(self.socket, server_side=True)
        scheme = "https" if certificate else "http"
        self.objects = {}
        self.requests = []
        self.ignores_conditions = False
        self.names_per_response = 1_000
        self.empty_responses = 0
        """How many listings have a continuation token and no names, as a run of delete markers causes."""
        self.refusal = lambda method, headers: None
        """Returns (status, code) to refuse a request."""
        self.variables = {
            "AWS_ENDPOINT_URL": f"{scheme}://127.0.0.1:{self.server_port}",
            "AWS_ACCESS_KEY_ID": "dummy",
            "AWS_SECRET_ACCESS_KEY": "dummy",
            "AWS_EC2_METADATA_DISABLED": "true",
        }


@contextmanager
def running_stand_in(certificate=None):
    with StandIn(certificate) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


class _Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def serve(self):
        url = urlsplit(self.path)
        key = url.path.removeprefix("/bucket/")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append(self.command)
        refusal = self.server.refusal(self.command, self.headers)
        if refusal:
            self._refuse(*refusal)
        elif self.command == "PUT":
            self._put(key, body)
        elif self.command == "POST":
            self._delete(re.findall("<Key>(.*?)</Key>", body.decode()))
        elif "list-type" in url.query:
            self._list(dict(parse_qsl(url.query)))
        elif key in self.server.objects:
            self._respond(200, self.server.objects[key])
        else:
            self._refuse(404, "NoSuchKey")

    do_GET = do_PUT = do_POST = serve  # noqa: N815 - http.server's names

    def _put(self, key, body):
        if key in self.server.objects and not self.server.ignores_conditions:
            self._refuse(412, "PreconditionFailed")
        else:
            self.server.objects[key] = body
            self._respond(200, b"")

    def _delete(self, keys):
        for key in keys:
            self.server.objects.pop(key, None)
        rows = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
        self._respond(200, f"<DeleteResult>{rows}</DeleteResult>".encode())

    def _list(self, query):
        after = query.get("continuation-token") or query.get("start-after") or query["prefix"]
        keys = sorted(key for key in self.server.objects if key.startswith(query["prefix"]) and key > after)
        listed = keys[: self.server.names_per_response]
        if self.server.empty_responses:
            self.server.empty_responses -= 1
            listed = []
        details = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
        rows = "".join(f"<Contents><Key>{key}</Key>{details}</Contents>" for key in listed)
        if listed != keys:
            rows += f"<NextContinuationToken>{max(listed, default=after)}</NextContinuationToken>"
        self._respond(200, f"<ListBucketResult>{rows}</ListBucketResult>".encode())

    def _refuse(self, status, code):
        self._respond(status, f"<Error><Code>{code}</Code><Message>Refused</Message></Error>".encode())

    def _respond(self, status, body):
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", self.date_time_string())
        self.end_headers()
        self.wfile.write(body)
