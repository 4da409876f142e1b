"""Downloads the small documents in which identity providers publish their keys."""

from __future__ import annotations

from urllib.parse import urlsplit

import trio

BYTES_MAX = 1 << 20
SILENCE_S = 10
LOOPBACK = ("localhost", "127.0.0.1", "::1")


async def download(url: str) -> bytes:
    """Raises OSError. The caller sets the deadline."""
    # A limiter of its own, so that a hung provider takes no thread from storage.
    return await trio.to_thread.run_sync(_get, url, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1))


def _get(url: str) -> bytes:
    """Follows no redirect, which could lead to plaintext."""
    from http.client import HTTPException
    from urllib import request

    try:
        parts = urlsplit(url)
        is_local = parts.hostname in LOOPBACK
        if parts.scheme != "https" and not (parts.scheme == "http" and is_local):
            raise OSError("only https:// is allowed, or http:// on localhost")
        opener = request.OpenerDirector()
        for handler in (
            request.ProxyHandler({} if is_local else None),
            request.HTTPHandler(),
            request.HTTPSHandler(),
        ):
            opener.add_handler(handler)
        with opener.open(request.Request(url, headers={"User-Agent": "plait"}), timeout=SILENCE_S) as response:
            if response.status != 200:
                raise OSError(f"the response has status {response.status}")
            if len(body := bytes(response.read(BYTES_MAX + 1))) > BYTES_MAX:
                raise OSError(f"the response has more than {BYTES_MAX:,} bytes")
            return body
    except (HTTPException, ValueError, OverflowError) as error:
        raise OSError(f"the URL or the response is invalid ({type(error).__name__})") from None
