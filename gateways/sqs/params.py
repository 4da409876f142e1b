"""Errors for parameters that are missing or have the wrong type."""

from __future__ import annotations

import re

import msgspec

from gateways.sqs.errors import SQS, AwsError, invalid_parameter

_MISSING = re.compile(r"Object missing required field `(\w+)`")


def validation_error(service: str, error: msgspec.ValidationError) -> AwsError:
    if match := _MISSING.match(str(error)):
        shape = "MissingParameter" if service == SQS else "InvalidParameter"
        return AwsError(shape, f"The request must contain the parameter {match[1]}.")
    return invalid_parameter(service, f"A parameter is invalid: {error}")
