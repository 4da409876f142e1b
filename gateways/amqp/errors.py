"""AMQP reply codes, and the translation of Plait's errors to them."""

from __future__ import annotations

from enum import IntEnum

from plait.wire import errors
from plait.wire.errors import PlaitError
from plait.wire.quotas import quota_of

TEXT_BYTES_MAX = 255


class Code(IntEnum):
    NO_ROUTE = 312
    CONNECTION_FORCED = 320
    ACCESS_REFUSED = 403
    NOT_FOUND = 404
    RESOURCE_LOCKED = 405
    PRECONDITION_FAILED = 406
    FRAME_ERROR = 501
    SYNTAX_ERROR = 502
    COMMAND_INVALID = 503
    CHANNEL_ERROR = 504
    UNEXPECTED_FRAME = 505
    RESOURCE_ERROR = 506
    NOT_ALLOWED = 530
    NOT_IMPLEMENTED = 540
    INTERNAL_ERROR = 541


class AmqpError(Exception):
    """An error for the client. Codes 403 to 406 close the channel, and the others close the connection."""

    def __init__(self, code: Code, reason: str) -> None:
        super().__init__(f"{code.name} - {reason}")
        self.code = code
        self.reason = reason

    @property
    def closes_connection(self) -> bool:
        return not Code.ACCESS_REFUSED <= self.code <= Code.PRECONDITION_FAILED

    @property
    def text(self) -> str:
        """The reply text, truncated to fit a short string."""
        return str(self).encode(errors="replace")[:TEXT_BYTES_MAX].decode(errors="ignore")


_CODES: dict[type[PlaitError], Code] = {
    errors.AuthenticationFailed: Code.ACCESS_REFUSED,
    errors.PermissionDenied: Code.ACCESS_REFUSED,
    errors.NotFound: Code.NOT_FOUND,
    errors.LimitReached: Code.RESOURCE_ERROR,
    errors.InternalError: Code.INTERNAL_ERROR,
    errors.StorageDamaged: Code.INTERNAL_ERROR,
}


def translate(error: PlaitError) -> AmqpError:
    """Choose a reply code. A temporary failure closes the connection, because clients then reconnect and retry."""
    if quota_of(error):  # as RabbitMQ answers at the queue limit of a virtual host
        return AmqpError(Code.PRECONDITION_FAILED, error.message)
    default = Code.CONNECTION_FORCED if error.retriable else Code.PRECONDITION_FAILED
    return AmqpError(_CODES.get(type(error), default), error.message)
