"""Objects in S3, Google Cloud Storage or Azure Blob Storage, through obstore."""

from __future__ import annotations

import html
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from functools import cached_property
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

from plait.tools.backup.archive.backends.bucket_options import CA_VARIABLE, client_options
from plait.tools.backup.archive.backends.interface import ConditionRejected

if TYPE_CHECKING:
    from obstore.store import ObjectStore

REQUEST_S = 60
"""The deadline of one attempt at a request."""
RETRIES = 3
DELETES_PER_REQUEST = {"s3": 1_000, "az": 256, "gs": 10}
"""How many objects one call of `delete_many` takes, by URL scheme.

Google has no bulk deletion, so for it obstore sends ten single requests at once.
"""
ARCHIVAL_CODES = ("InvalidObjectState", "BlobArchived", "BlobBeingRehydrated")
BAD_HEADER_CODES = ("InvalidArgument", "InvalidRequest")
NO_BUCKET_CODES = ("NoSuchBucket", "ContainerNotFound")
CERTIFICATE_ADVICE = {
    "UnknownIssuer": f"name its CA's certificate in SSL_CERT_FILE or, for S3, in {CA_VARIABLE}",
    "NotValidForName": "use a host name that the certificate lists",
    "Expired": "renew it, or correct this host's clock",
    "NotValidYet": "check this host's clock",
}
"""By the name that obstore's TLS library has for the reason."""
INSTANCE_ROLE_PATH = "/latest/api/token"
"""What obstore requests from EC2's metadata service if no variable gives it credentials for S3."""


class RequestFailed(Exception):
    """`status` is the HTTP status, or None without a response. `code` is the store's name for the error."""

    def __init__(self, cause: str, status: int | None = None, code: str = "") -> None:
        super().__init__(cause)
        self.status = status
        self.code = code

    @property
    def is_unsupported(self) -> bool:
        return self.status == HTTPStatus.NOT_IMPLEMENTED or self.code == "NotImplemented"

    @property
    def is_past_the_end(self) -> bool:
        return self.status == HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE


class Bucket:
    """Takes its credentials and endpoint from the provider's usual environment variables."""

    def __init__(self, url: str) -> None:
        scheme = url.partition(":")[0]
        self.deletes_per_request = DELETES_PER_REQUEST[scheme]
        self._url = url
        self._sends_checksums = scheme == "s3"

    def create(self, name: str, data: bytes) -> None:
        """Store an object on the condition that its name is free. Raises FileExistsError if it is taken."""
        try:
            self._put(name, data)
        except RequestFailed as error:
            if error.is_unsupported:
                raise ConditionRejected(str(error)) from None
            raise

    def _put(self, name: str, data: bytes) -> None:
        """Upload with a checksum. If the store rejects that, upload without one from now on.

        A bucket with Object Lock requires a checksum, while some S3-compatible stores reject one.
        """
        if self._sends_checksums:
            try:
                with _plain_errors():
                    self._client_with_checksums.put(name, data, mode="create", use_multipart=False)
                return
            except RequestFailed as error:
                may_be_due_to_checksum = error.is_unsupported or error.code in BAD_HEADER_CODES
                if not may_be_due_to_checksum:
                    raise
        with _plain_errors():
            self._client.put(name, data, mode="create", use_multipart=False)
        self._sends_checksums = False  # only now, since this success shows that the checksum was the problem

    def read(self, name: str, start: int, size_bytes: int | None) -> memoryview:
        try:
            with _plain_errors():
                if size_bytes is None:
                    return memoryview(self._client.get(name).bytes())[start:]
                return memoryview(self._client.get_range(name, start=start, length=size_bytes))
        except RequestFailed as error:
            if error.is_past_the_end:
                return memoryview(b"")
            raise

    def size(self, name: str) -> int:
        """Return an object's size in bytes.

        This reads the first byte, because HEAD also succeeds for an unreadable object in an archival storage
        class.
        """
        try:
            with _plain_errors():
                response = self._client.get(name, options={"range": (0, 1)})
                size_bytes = response.meta["size"]
                response.bytes()  # frees the connection for the next request
                return size_bytes
        except RequestFailed as error:
            if error.is_past_the_end:  # an empty object has no first byte
                return 0
            raise

    def page(self, folder: str, after: str, count: int) -> dict[str, int]:
        """Return the sizes of the first `count` objects directly in `folder` whose names sort after `after`."""
        prefix = f"{folder}/" if folder else ""
        start_after = prefix + after if after else None
        sizes: dict[str, int] = {}
        with _plain_errors():
            for chunk in self._client.list(folder, offset=start_after, chunk_size=count):
                for entry in chunk:
                    name = entry["path"].removeprefix(prefix)
                    if entry["path"].startswith(prefix) and "/" not in name:
                        sizes[name] = entry["size"]
                    if len(sizes) == count:
                        return sizes
        return sizes

    def folders(self) -> list[str]:
        with _plain_errors():
            return list(self._client.list_with_delimiter()["common_prefixes"])

    def delete(self, name: str) -> None:
        with _plain_errors():
            self._client.delete(name)

    def delete_many(self, names: Sequence[str]) -> None:
        with _plain_errors():
            self._client.delete(names)

    @cached_property
    def _client(self) -> ObjectStore:
        return _open(self._url)

    @cached_property
    def _client_with_checksums(self) -> ObjectStore:
        return _open(self._url, checksum_algorithm="SHA256")


def _open(url: str, **settings: Any) -> ObjectStore:
    from obstore.store import from_url

    timeout = timedelta(seconds=REQUEST_S)
    options: Any = client_options(url.partition(":")[0], timeout)
    retries: Any = {"max_retries": RETRIES, "retry_timeout": timeout}
    client: ObjectStore = from_url(url, client_options=options, retry_config=retries, **settings)
    return client


@contextmanager
def _plain_errors() -> Iterator[None]:
    """Turn whatever obstore raises into FileNotFoundError, FileExistsError or RequestFailed."""
    from obstore.exceptions import AlreadyExistsError

    try:
        yield
    except FileNotFoundError as error:
        failure = _parse(error)
        if failure.code in NO_BUCKET_CODES:
            raise failure from None
        raise FileNotFoundError(str(failure)) from None
    except AlreadyExistsError as error:
        raise FileExistsError(str(_parse(error))) from None
    except NotImplementedError as error:  # as with AWS_CONDITIONAL_PUT=disabled
        raise RequestFailed(str(_parse(error)), HTTPStatus.NOT_IMPLEMENTED) from None
    except Exception as error:  # obstore raises its own classes and several built-in ones
        raise _parse(error) from None
    except BaseException as panic:  # a malformed environment variable causes a Rust panic, which is no Exception
        raise RequestFailed(f"check the store's variables ({panic})") from None


def _parse(error: Exception) -> RequestFailed:
    """Extract the HTTP status and the store's error from obstore's message, the only place that has them."""
    text, _, source = str(error).partition("Debug source:")
    no_response = re.search(r" (?P<endpoint>https?://[^/ ]+)(?P<path>/\S*).* - HTTP error: (?P<reason>.*)", text)
    if no_response:
        cause = _why_no_response(no_response["endpoint"], no_response["reason"], source)
        if no_response["path"] == INSTANCE_ROLE_PATH:
            advice = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, since AWS_PROFILE and ~/.aws are not read"
            cause = f"found no credentials; {advice}; for an instance role, there was {cause}"
        return RequestFailed(cause)

    status_line = re.search(r"status code: (\d{3})", text)
    status = int(status_line[1]) if status_line else None
    body = re.search(r"<Code>(?P<code>.*?)</Code>\s*<Message>(?P<message>.*?)</Message>", text, re.DOTALL)
    if body is None:
        return RequestFailed(text, status)

    code = body["code"]
    if code in ARCHIVAL_CODES:
        advice = "move it back to a class with immediate reads, and remove the lifecycle rule that moved it"
        return RequestFailed(f"the object is in an archival storage class ({code}); {advice}", status, code)
    return RequestFailed(f"{html.unescape(body['message'])} ({code})", status, code)


def _why_no_response(endpoint: str, reason: str, source: str) -> str:
    """Find the cause in `source`, obstore's dump of nested errors. Its `reason` is the same for most causes."""
    certificate = re.search(r"InvalidCertificate\(\s*(?:Other\(\s*OtherError\(\s*)?(\w+)", source)
    if certificate:
        problem = certificate[1].removesuffix("Context")
        advice = CERTIFICATE_ADVICE.get(problem, "give the store a valid server certificate, signed by a CA")
        return f"the certificate of {endpoint} was rejected ({problem}); {advice}"
    tls = re.search(r"(?:InvalidMessage|AlertReceived|PeerIncompatible)\(\s*(\w+)", source)
    if tls:
        return f"the TLS handshake with {endpoint} failed ({tls[1]}); check that this port serves HTTPS"
    if "BadScheme" in source:
        advice = "use https://, or set AWS_ALLOW_HTTP, AZURE_ALLOW_HTTP or GOOGLE_ALLOW_HTTP to true"
        return f"{endpoint} is not encrypted; {advice}"
    system = re.search(r'(?:message|error): "([^"]+)"', source)  # such as a refused connection or an unknown host
    return f"no answer from {endpoint} ({system[1] if system else reason})"
