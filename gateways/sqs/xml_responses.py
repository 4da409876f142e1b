"""Responses in AWS's Query protocol."""

from __future__ import annotations

import re
from base64 import b64encode
from typing import Any

from gateways.common.http.messages import HttpResponse
from gateways.sqs.errors import SNS, SQS, AwsError
from gateways.sqs.query_protocol import MAPS, entry_names, item_name
from gateways.sqs.request import Result

_NAMESPACES = {SQS: "http://queue.amazonaws.com/doc/2012-11-05/", SNS: "http://sns.amazonaws.com/doc/2010-03-31/"}
_NOT_XML = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def encode_result(service: str, action: str, result: Result, request_id: str) -> HttpResponse:
    fields = _structure(service, action, result)
    content = _element(f"{action}Result", fields) if fields else f"<{action}Result/>"
    metadata = _element("ResponseMetadata", _element("RequestId", request_id))
    return _response(200, service, f"{action}Response", content + metadata, request_id)


def encode_error(service: str, error: AwsError, request_id: str) -> HttpResponse:
    if error.shape == "UnknownOperationException":
        return _response(error.status, service, error.shape, error.message, request_id)
    message = error.message
    if error.shape == "QueueDoesNotExist":
        message = "The specified queue does not exist for this wsdl version."
    fields = {"Type": error.fault, "Code": error.code(service), "Message": message}
    content = _structure(service, "", {"Error": fields, "RequestId": request_id})
    return _response(error.status, service, "ErrorResponse", content, request_id)


def _response(status: int, service: str, root: str, content: str, request_id: str) -> HttpResponse:
    body = f'<?xml version="1.0"?><{root} xmlns="{_NAMESPACES[service]}">{content}</{root}>'
    headers = f"Content-Type: text/xml\r\nx-amzn-RequestId: {request_id}\r\n"
    return HttpResponse(status, headers.encode(), body.encode())


def _structure(service: str, action: str, fields: Result) -> str:
    parts = []
    for name, value in fields.items():
        if isinstance(value, dict) and name in MAPS:
            items, wrapper = (
                [dict(zip(entry_names(service, name), pair, strict=True)) for pair in value.items()],
                "entry",
            )
        elif isinstance(value, list | tuple):
            items, wrapper = list(value), "member"
        else:
            if value is not None:
                parts.append(_element(name, _content(service, action, value)))
            continue
        tag = item_name(name, action) if service == SQS else wrapper
        elements = "".join(_element(tag, _content(service, action, item)) for item in items)
        parts.append(elements if service == SQS else _element(name, elements))
    return "".join(parts)


def _content(service: str, action: str, value: Any) -> str:
    if isinstance(value, str):
        # A parser would turn a literal CR into LF, and the message would no longer match its MD5.
        text = value.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;").replace("\r", "&#xD;")
        return _NOT_XML.sub("\ufffd", text)
    if isinstance(value, dict):
        return _structure(service, action, value)
    if isinstance(value, bytes | bytearray | memoryview):
        return b64encode(value).decode()
    return str(value).lower()  # a number or a bool


def _element(name: str, content: str) -> str:
    return f"<{name}>{content}</{name}>"
