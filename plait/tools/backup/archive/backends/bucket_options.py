"""The options of a bucket's HTTP client: Plait's defaults, and what the environment adds to them."""

from __future__ import annotations

import os
from datetime import timedelta
from pathlib import Path
from typing import Any

from plait.tools.backup.archive.location import s3_endpoints

VARIABLE_PREFIXES = {"s3": "AWS_", "gs": "GOOGLE_", "az": "AZURE_"}
CLIENT_OPTIONS = (
    "allow_http",
    "allow_invalid_certificates",
    "connect_timeout",
    "default_content_type",
    "disable_system_certificates",
    "http1_only",
    "http2_keep_alive_interval",
    "http2_keep_alive_timeout",
    "http2_keep_alive_while_idle",
    "http2_max_frame_size",
    "http2_only",
    "pool_idle_timeout",
    "pool_max_idle_per_host",
    "proxy_ca_certificate",
    "proxy_excludes",
    "proxy_url",
    "randomize_addresses",
    "read_timeout",
    "timeout",
    "user_agent",
)
"""The options that obstore reads from variables such as AWS_PROXY_URL, but drops once it is given any option."""
CA_VARIABLE = "AWS_CA_BUNDLE"
"""The AWS CLI's variable for a private CA, which obstore does not read."""


def client_options(scheme: str, timeout: timedelta) -> dict[str, Any]:
    """Return obstore's `client_options` for a URL scheme. Raises ValueError if the CA's file is unusable."""
    options: dict[str, Any] = {"timeout": timeout}
    if any(endpoint.startswith("http://") for endpoint in s3_endpoints().values()):
        options["allow_http"] = True
    for option in CLIENT_OPTIONS:
        value = os.environ.get(VARIABLE_PREFIXES[scheme] + option.upper())
        if value:
            options[option] = value
    if scheme == "s3" and os.environ.get(CA_VARIABLE):
        options["root_certificate"] = _read_certificates(os.environ[CA_VARIABLE])
    return options


def _read_certificates(path: str) -> bytes:
    try:
        pem = Path(path).expanduser().read_bytes()
    except OSError as error:  # a FileNotFoundError would be taken for a missing object
        raise ValueError(f"cannot read {path}, which {CA_VARIABLE} names: {error.strerror}") from None
    if b"-----BEGIN CERTIFICATE-----" not in pem:
        raise ValueError(f"{path}, which {CA_VARIABLE} names, has no certificate in PEM format")
    return pem
