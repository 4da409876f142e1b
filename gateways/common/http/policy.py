"""Decides whether the console is served, and refuses requests made by other web pages. Does no I/O.

Without a login, other machines get the console only if the operator has set it to "on" or "view". With logins,
they get it only over TLS, unless the operator has accepted plaintext.
"""

from __future__ import annotations

from msgspec import Struct

from gateways.common.http.hosts import host_name, is_trusted_host
from gateways.common.http.messages import Headers
from gateways.common.http.responses import Refusal


class ConsolePolicy(Struct, frozen=True):
    mode: str = "auto"
    """The `console` setting: "auto", "on", "view" or "off"."""
    loopback: bool = False
    """Whether only this machine can reach the listener."""
    passwords_allowed: bool = False
    """Whether the listener has TLS, or the operator accepted plaintext with --insecure."""
    hosts: frozenset[str] = frozenset()
    """Host names to accept besides localhost and IP addresses."""

    def why_disabled(self, login_required: bool) -> str:
        """Return why the console and the API are not served, or "" if they are."""
        if self.mode == "off":
            return "the console is turned off by --console off"
        if self.loopback or (self.mode in ("on", "view") and not login_required):
            return ""
        if not login_required:
            return (
                "the console is off because other machines can reach this address and authentication is off; "
                "give --admin-password-file, or --console on to let anyone who can connect use it, or --console "
                "view to let them read"
            )
        if not self.passwords_allowed:
            return "the console is off because passwords would be sent in clear text; give --tls-cert, --tls-key"
        return ""

    def check(self, headers: Headers, login_required: bool) -> None:
        """Raise Refusal if the console is disabled, or the Host header may come from DNS rebinding."""
        reason = self.why_disabled(login_required)
        if reason:
            raise Refusal(403, "console_disabled", reason)
        self._check_host(headers, login_required)

    def check_scraper(self, headers: Headers) -> None:
        """Check the Host header of a request for metrics, but only if a browser sent it.

        Scrapers are exempt, because they use host names that no setting lists.
        """
        is_from_page = b"origin" in headers or b"sec-fetch-site" in headers
        has_browser_agent = headers.get(b"user-agent", b"").startswith(b"Mozilla/")
        # A browser that sends no Sec-Fetch headers still sends Accept-Language, which a page cannot remove.
        # A scraper in Node.js sends that too, but together with Sec-Fetch-Mode, so that combination is exempt.
        has_browser_language = b"accept-language" in headers and b"sec-fetch-mode" not in headers
        if has_browser_language or has_browser_agent or is_from_page:
            self._check_host(headers, login_required=False)

    def check_may_change(self) -> None:
        if self.mode == "view":
            raise Refusal(403, "read_only", "this port only reads, because the node runs with --console view")

    def exposure(self, login_required: bool) -> str:
        """Return what other machines can do without a login, or ""."""
        if login_required or self.loopback or self.why_disabled(login_required):
            return ""
        rights = "may read all messages and settings" if self.mode == "view" else "is an administrator"
        return f"authentication is off, so anyone who can reach this port {rights}"

    def _check_host(self, headers: Headers, login_required: bool) -> None:
        # DNS rebinding lets a web page reach a port through its visitor's browser. That gains it nothing if the
        # port needs a login and is open to other machines anyway.
        if login_required and not self.loopback:
            return
        name = host_name(headers)
        if not is_trusted_host(name, self.hosts):
            message = f"the host name {name!r:.300} is not allowed; use an IP address, or add it to --http-hosts"
            raise Refusal(403, "forbidden_host", message)


def check_origin(headers: Headers) -> None:
    """Raise Refusal if a browser sent the request for a page of another origin.

    The scheme is not compared, because a proxy may terminate TLS.
    """
    origin = headers.get(b"origin")
    is_foreign = False
    if origin is not None:
        _, _, origin_host = origin.lower().partition(b"://")
        # Without a Host header, "?" makes the comparison fail even for the empty host of `Origin: null`.
        is_foreign = origin_host != headers.get(b"host", b"?").lower()
    if is_foreign or headers.get(b"sec-fetch-site", b"none") not in (b"none", b"same-origin"):
        message = "requests from other web pages are not allowed; a proxy must pass the Host header unchanged"
        raise Refusal(403, "forbidden_origin", message)
