"""Responses to Query requests with `Accept: application/json`, which programs without an SDK send."""

from __future__ import annotations

from typing import Any

import msgspec

from gateways.common.http.messages import HttpResponse
from gateways.sqs.errors import SQS, AwsError
from gateways.sqs.query_protocol import MAPS, entry_names
from gateways.sqs.request import Result

_LISTS = {"ReceiveMessage": ("Messages", "messages"), "ListQueues": ("QueueUrls", "queueUrls")}
"""AWS spells these fields differently here, and sends null for an empty one."""
_NO_ATTRIBUTES = dict.fromkeys(("Attributes", "MD5OfMessageAttributes", "MessageAttributes"))


def encode_result(service: str, action: str, result: Result, request_id: str) -> HttpResponse:
    fields = _with_entry_lists(result) if service == SQS else result
    if "Messages" in fields:
        fields["Messages"] = [_NO_ATTRIBUTES | message for message in fields["Messages"]]
    if action in _LISTS:
        name, spelling = _LISTS[action]
        fields[spelling] = fields.pop(name, None)
    content = {f"{action}Result": fields, "ResponseMetadata": {"RequestId": request_id}}
    return _response(200, {f"{action}Response": content}, request_id)


def encode_error(service: str, error: AwsError, request_id: str) -> HttpResponse:
    fields = {"Code": error.code(service), "Message": error.message, "Type": error.fault}
    return _response(error.status, {"Error": fields, "RequestId": request_id}, request_id)


def _response(status: int, document: Result, request_id: str) -> HttpResponse:
    headers = f"Content-Type: application/json\r\nx-amzn-RequestId: {request_id}\r\n"
    return HttpResponse(status, headers.encode(), msgspec.json.encode(document))


def _with_entry_lists(value: Any, name: str = "") -> Any:
    """Copy a result with each map as a list of entries, as in SQS's XML."""
    if isinstance(value, list | tuple):
        return [_with_entry_lists(item) for item in value]
    if not isinstance(value, dict):
        return value
    if name in MAPS:
        return [dict(zip(entry_names(SQS, name), pair, strict=True)) for pair in value.items()]
    return {field: _with_entry_lists(each, field) for field, each in value.items()}
