"""Queue URLs and ARNs. A cluster is one account, so only their name and region (regions.py) identify anything."""

from __future__ import annotations

from urllib.parse import unquote

from gateways.sqs.errors import AwsError

ACCOUNT = "123456789012"
DEFAULT_REGION = "us-east-1"


def queue_name(url: str) -> str:
    """Return the name in a queue URL. A bare name is accepted too."""
    name = url.rstrip("/").rpartition("/")[2]
    if not name:
        raise AwsError("MissingParameter", "The request must contain the parameter QueueUrl.")
    return unquote(name) if "%" in name else name


def url_region(url: str) -> str:
    """Return the region in a queue URL of the form .../REGION.ACCOUNT/NAME, or an empty string."""
    return (
        url.rstrip("/").rpartition("/")[0].rpartition("/")[2].rpartition(".")[0] if f".{ACCOUNT}/" in url else ""
    )


def arn_region(arn: str) -> str:
    """`arn` must be valid."""
    return arn.split(":", 4)[3]


def arn_resource(arn: str, service: str) -> str | None:
    """Return what follows the account in an ARN of `service`, or None if `arn` is not one."""
    parts = arn.split(":", 5)
    return parts[5] if len(parts) == 6 and parts[0] == "arn" and parts[2] == service and parts[5] else None
