"""AWS's errors, and the translation of Plait's errors into them."""

from __future__ import annotations

from plait.wire import errors
from plait.wire.errors import PlaitError

SQS, SNS = "sqs", "sns"
MESSAGE_CHARACTERS_MAX = 2_000

_PREFIX = "AWS.SimpleQueueService."
_PREFIXED = (
    "BatchEntryIdsNotDistinct",
    "BatchRequestTooLong",
    "EmptyBatchRequest",
    "InvalidBatchEntryId",
    "MessageNotInflight",
    "PurgeQueueInProgress",
    "QueueDeletedRecently",
    "TooManyEntriesInBatchRequest",
    "UnsupportedOperation",
)
_SQS_CODES = {shape: _PREFIX + shape for shape in _PREFIXED} | {
    "QueueDoesNotExist": _PREFIX + "NonExistentQueue",
    "QueueNameExists": "QueueAlreadyExists",
}
_JSON_TYPES = {
    "InvalidParameterValue": "InvalidParameterValueException",
    "MissingParameter": "MissingRequiredParameterException",
}
_THROTTLING = "RequestThrottled", "Throttling"
"""For SQS and for SNS. Every SDK retries these codes. Few retry `Throttled`, which SNS's own model lists."""
_STATUSES = {
    "AccessDenied": 403,
    "AuthorizationError": 403,
    "FilterPolicyLimitExceeded": 403,
    "InvalidClientTokenId": 403,
    "InvalidSecurity": 403,
    "MissingAuthenticationToken": 403,
    "OverLimit": 403,
    "PurgeQueueInProgress": 403,
    "RequestThrottled": 403,
    "SignatureDoesNotMatch": 403,
    "SubscriptionLimitExceeded": 403,
    "TopicLimitExceeded": 403,
    "InvalidAddress": 404,
    "NotFound": 404,
    "ReceiptHandleIsInvalid": 404,
    "ResourceNotFound": 404,
    "ResourceNotFoundException": 404,
    "UnknownOperationException": 404,
    "Throttling": 429,
    "InternalError": 500,
    "ServiceUnavailable": 503,
}
_SHAPES: dict[type[PlaitError], tuple[str, str]] = {
    errors.NotFound: ("QueueDoesNotExist", "NotFound"),
    errors.WrongKind: ("QueueDoesNotExist", "NotFound"),
    errors.AlreadyExists: ("QueueNameExists", "InvalidParameter"),
    errors.SettingInvalid: ("InvalidAttributeValue", "InvalidParameter"),
    errors.PermissionDenied: ("AccessDenied", "AuthorizationError"),
    errors.AuthenticationFailed: ("InvalidClientTokenId", "InvalidClientTokenId"),
    errors.LeaseLost: ("MessageNotInflight", "InvalidParameter"),
    errors.LimitReached: ("OverLimit", "InvalidParameter"),
    errors.Overloaded: _THROTTLING,
    errors.StorageFull: _THROTTLING,
    errors.StorageDamaged: ("InternalError", "InternalError"),
    errors.InternalError: ("InternalError", "InternalError"),
}
"""The shapes for SQS and for SNS."""


class AwsError(Exception):
    """An error for the client. `shape` is its name in SQS's model, such as QueueDoesNotExist, or SNS's code."""

    def __init__(self, shape: str, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.shape = shape
        self.message = message[:MESSAGE_CHARACTERS_MAX]
        self.status = status or _STATUSES.get(shape, 400)

    @property
    def is_retriable(self) -> bool:
        return self.status >= 500 or self.shape in _THROTTLING

    @property
    def fault(self) -> str:
        """Programs retry a failed batch entry only if the fault is not the sender's."""
        return "Receiver" if self.is_retriable else "Sender"

    @property
    def json_type(self) -> str:
        return "com.amazonaws.sqs#" + _JSON_TYPES.get(self.shape, self.shape)

    def code(self, service: str) -> str:
        """Return the code of the Query protocol, which SDKs also show for the JSON protocol."""
        return _SQS_CODES.get(self.shape, self.shape) if service == SQS else self.shape


def translate(error: PlaitError, service: str) -> AwsError:
    """An error that a retry may cure becomes a throttling error or a 503, both of which the SDKs retry."""
    if shapes := _SHAPES.get(type(error)):
        return AwsError(shapes[service == SNS], error.message)
    if error.retriable or error.unknown or isinstance(error, errors.Closed):
        return AwsError("ServiceUnavailable", error.message)
    return invalid_parameter(service, error.message)


def invalid_parameter(service: str, message: str) -> AwsError:
    return AwsError("InvalidParameterValue" if service == SQS else "InvalidParameter", message)
