"""Validation of the parameters of messages, with AWS's limits and error texts."""

from __future__ import annotations

import re
from collections.abc import Mapping

from gateways.sqs.errors import SNS, SQS, AwsError, invalid_parameter
from gateways.sqs.request import TRACE_HEADER_BYTES_MAX, Params
from plait.wire.mapping.sqs import ATTRIBUTE_NAME, DATA_TYPE, FORBIDDEN_CHARACTER, Attribute

ATTRIBUTES_MAX = 10
DATA_TYPE_CHARACTERS_MAX = 256
VISIBILITY_S_MAX = 43_200
NUMBER_DIGITS_MAX = 38
TRACE_HEADER = "AWSTraceHeader"

_DECIMAL = re.compile(rb"(-?)(\d+)(\.\d*)?")
_NUMBER = re.compile(r"[+-]?(?=\.?\d)(\d*)(?:\.(\d*))?(?:[eE]([+-]?\d{1,9}))?", re.ASCII)
"""Captures the whole part, the fraction and the exponent. One of the first two must have a digit."""


class AttributeValue(Params):
    data_type: str = ""
    string_value: str | None = None
    binary_value: bytes | None = None


def invalid_value(parameter: str, value: object, reason: str) -> AwsError:
    return invalid_parameter(SQS, f"Value {value!s:.200} for parameter {parameter} is invalid. Reason: {reason}.")


def check_range(parameter: str, value: int | None, low: int, high: int) -> None:
    if value is not None and not low <= value <= high:
        if parameter == "MaxNumberOfMessages":
            reason = f"Must be between {low} and {high}, if provided"
        elif parameter == "WaitTimeSeconds":
            reason = f"Must be >= {low} and <= {high}, if provided"
        else:
            reason = f"{parameter} must be >= {low} and <= {high}"
        raise invalid_value(parameter, value, reason)


def checked_body(text: str) -> bytes:
    if not text:
        raise AwsError("MissingParameter", "The request must contain the parameter MessageBody.")
    forbidden = FORBIDDEN_CHARACTER.search(text)
    if forbidden:
        raise AwsError("InvalidMessageContents", _forbidden(forbidden[0], "the message body"))
    return text.encode()


def checked_attributes(values: Mapping[str, AttributeValue]) -> dict[str, Attribute]:
    if len(values) > ATTRIBUTES_MAX:
        message = f"Number of message attributes [{len(values)}] exceeds the allowed maximum [{ATTRIBUTES_MAX}]."
        raise invalid_parameter(SQS, message)
    return {name: checked_attribute(name, value) for name, value in values.items()}


def checked_system_attributes(values: Mapping[str, AttributeValue]) -> dict[str, Attribute]:
    for name, value in values.items():
        if name != TRACE_HEADER:
            raise invalid_value("MessageSystemAttributes", name, f"The only valid name is {TRACE_HEADER}")
        if value.data_type != "String" or len((value.string_value or "").encode()) > TRACE_HEADER_BYTES_MAX:
            reason = f"It must be a String of at most {TRACE_HEADER_BYTES_MAX} bytes"
            raise invalid_value(name, value.string_value, reason)
    return checked_attributes(values)


def checked_attribute(name: str, value: AttributeValue, service: str = SQS) -> Attribute:
    error_name = "ParameterValueInvalid" if service == SNS else "InvalidParameterValue"
    if not ATTRIBUTE_NAME.fullmatch(name):
        raise AwsError(error_name, _name_problem(name))
    data_type = value.data_type
    text = value.string_value or ""
    is_binary = data_type.startswith("Binary")
    content = value.binary_value if is_binary else text.encode()
    wrong_field = text if is_binary else value.binary_value
    if not DATA_TYPE.fullmatch(data_type) or len(data_type) > DATA_TYPE_CHARACTERS_MAX:
        problem = (
            "has an invalid message attribute type, the set of supported type prefixes is Binary, Number, and "
            "String."
        )
    elif wrong_field:
        problem = f"with type '{data_type}' must use field '{'Binary' if is_binary else 'String'}'."
    elif not content and service == SQS:
        message = f"Message (user) attribute '{name}' must contain a non-empty value of type '{data_type}'."
        raise AwsError(error_name, message)
    elif not content:
        problem = f"must contain non-empty message attribute value for message attribute type '{data_type}'."
    elif forbidden := FORBIDDEN_CHARACTER.search(data_type + text):
        problem = f"is invalid. {_forbidden(forbidden[0], 'its type or value')}"
    elif data_type.startswith("Number") and not _is_number(text):
        problem = f"must be a number of at most 38 digits, from 10^-128 to 10^126 in magnitude, not '{text:.100}'."
    else:
        return Attribute(data_type, content)
    raise AwsError(error_name, f"The message attribute '{name}' {problem}")


def _name_problem(name: str) -> str:
    if len(name) > 256:
        return "Length of message attribute name must be less than 256 bytes."
    forbidden = re.search(r"[^\w.-]", name)
    if forbidden:
        return (
            f"Invalid non-alphanumeric character '#x{ord(forbidden[0]):X}' was found in the message "
            "attribute name. Can only include alphanumeric characters, hyphens, underscores, or dots."
        )
    if name != name.strip("."):
        where = "starting" if name[0] == "." else "ending"
        return f"Invalid message attribute name {where} with character '.' was found."
    if ".." in name:
        return "Message attribute name can not have successive '.' character."
    return f"The message attribute name '{name}' is invalid: it is empty, or starts with 'AWS.' or 'Amazon.'."


def without_padding(attribute: Attribute) -> Attribute:
    """Remove a number's leading and trailing zeroes, as SQS does."""
    if not attribute.data_type.startswith("Number"):
        return attribute
    match = _DECIMAL.fullmatch(attribute.value)
    if not match:
        return attribute
    sign, whole, fraction = match.groups(b"")
    whole = whole.lstrip(b"0") or b"0"
    fraction = fraction.rstrip(b"0").removesuffix(b".")
    return attribute._replace(value=sign + whole + fraction)


def _is_number(text: str) -> bool:
    """Return whether the text is 0, or has at most 38 significant digits and a size from 10^-128 to 10^126."""
    match = _NUMBER.fullmatch(text)
    if match is None:
        return False
    whole, fraction, exponent = match.groups("")
    digits = (whole + fraction).lstrip("0")
    magnitude = len(digits) - len(fraction) - 1 + int(exponent or 0)  # the power of ten of the first digit
    significant = digits.rstrip("0")
    if not significant:  # the number is 0
        return True
    in_range = -128 <= magnitude < 126 or (magnitude == 126 and significant == "1")  # 10^126 itself is allowed
    return len(significant) <= NUMBER_DIGITS_MAX and in_range


def _forbidden(character: str, where: str) -> str:
    return (
        f"Invalid binary character '#x{ord(character):X}' was found in {where}, the set of allowed characters is "
        "#x9 | #xA | #xD | #x20 to #xD7FF | #xE000 to #xFFFD | #x10000 to #x10FFFF"
    )
