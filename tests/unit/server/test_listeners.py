"""Listener validation before startup: loopback detection, opt-in flags and advertised addresses."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from plait.cli.main import main
from plait.common import exit_codes
from plait.config.settings import SettingsError, load
from server.startup.listeners import (
    check_exposure,
    http_listener,
    is_loopback,
    native_listener,
    peer_listener,
    resolve_host,
)
from server.startup.plan import plan_startup

NAMES = {
    "here": ["127.0.0.1", "::1"],
    "also-here": ["127.0.0.53"],
    "both": ["127.0.0.1", "10.0.0.1"],
    "there": ["10.0.0.1"],
    "127.1": ["127.0.0.1"],
    "0": ["0.0.0.0"],
    "link": ["fe80::1%eth0"],
    "empty": [],
}


def resolve(name: str) -> Iterable[str]:
    if name not in NAMES:
        raise OSError("no such name")
    return NAMES[name]


@pytest.mark.parametrize(
    "host",
    [
        *("127.0.0.1", "127.0.0.2", "127.255.255.254", "::1", "::ffff:127.0.0.1", "localhost"),
        *("here", "also-here", "127.1"),
    ],
)
def test_loopback_addresses_are_recognized(host: str) -> None:
    assert is_loopback(host, resolve)


@pytest.mark.parametrize(
    "host",
    [
        *("0.0.0.0", "::", "10.0.0.1", "128.0.0.1", "::2", "fe80::1", "fe80::1%eth0", "::ffff:10.0.0.1"),
        *("::ffff:0.0.0.0", "both", "there", "0", "link", "empty", "unknown", ""),
    ],
)
def test_non_loopback_addresses_are_recognized(host: str) -> None:
    assert not is_loopback(host, resolve)


def test_local_loopback_name_resolves() -> None:
    assert "127.0.0.1" in set(resolve_host("127.0.0.1"))
    with pytest.raises(OSError):  # noqa: PT011 - which one is the machine's
        list(resolve_host("no.such.name.invalid"))


def test_loopback_listeners_need_no_opt_in() -> None:
    listeners = [native_listener(("127.0.0.1", 4150)), peer_listener(("::1", 4151), False)]
    assert check_exposure(listeners, False, resolve) == []
    assert check_exposure(listeners, True, resolve) == []


def test_public_client_listener_requires_opt_in() -> None:
    listener = native_listener(("0.0.0.0", 4150))
    with pytest.raises(SettingsError) as found:
        check_exposure([listener], False, resolve)
    assert str(found.value) == (
        "setting native: 0.0.0.0:4150 can be reached from other machines, and would be open to unauthenticated "
        "clients; nothing was started: give --tls-cert, --tls-key and --admin-password-file, "
        "listen on loopback (127.0.0.1), or pass --insecure on a trusted network"
    )
    assert check_exposure([listener], True, resolve) == [
        "0.0.0.0:4150 is open to unauthenticated clients: anyone who can connect may do anything"
    ]


def test_public_peer_listener_requires_secret_or_opt_in() -> None:
    open_listener = peer_listener(("::", 4151), False)
    with pytest.raises(SettingsError) as found:
        check_exposure([open_listener], False, resolve)
    assert str(found.value) == (
        "setting peer: [::]:4151 can be reached from other machines, and would be open to unauthenticated "
        "peers; nothing was started: give all nodes the same --cluster-secret-file, listen on "
        "loopback (127.0.0.1), or pass --insecure on a trusted network"
    )
    assert check_exposure([open_listener], True, resolve)[0].startswith(
        "[::]:4151 is open to unauthenticated peers"
    )
    assert check_exposure([peer_listener(("::", 4151), True)], False, resolve) == []


def test_public_http_listener_requires_opt_in() -> None:
    with pytest.raises(SettingsError, match="setting http: there:4152 can be reached from other machines"):
        check_exposure([http_listener(("there", 4152))], False, resolve)
    assert check_exposure([http_listener(("there", 4152))], True, resolve) == [
        "there:4152 is open to unauthenticated HTTP clients: anyone who can connect may read health and metrics"
    ]


def test_client_opt_in_keeps_the_peer_secret() -> None:
    listeners = [native_listener(("there", 4150)), peer_listener(("there", 4151), True)]
    assert len(check_exposure(listeners, True, resolve)) == 1


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--native", "0.0.0.0:0"], "pass --insecure"),
        (["--native", "[::]:0"], "pass --insecure"),
        (["--peer", "0.0.0.0:4161"], "give all nodes the same --cluster-secret-file"),
        (["--peer", "[::]:4161"], "setting peer: [::]:4161 can be reached"),
        (["--insecure", "--advertise-native", "0.0.0.0:1"], "cannot advertise 0.0.0.0:1"),
        (["--advertise-native", "here"], "setting advertise_native: 'here' is not an address"),
        (["--advertise-native", "here:0"], "cannot advertise here:0"),
        (["--advertise-peer", "[::]:4151"], "setting advertise_peer: cannot advertise [::]:4151"),
    ],
)
def test_unsafe_listener_prevents_startup(
    arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["serve", *arguments]) == exit_codes.USAGE
    assert message in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["--native", "127.0.0.1:4150"], ("127.0.0.1", 4150)),
        (["--native", "0.0.0.0:4150", "--insecure"], None),
        (["--native", "0.0.0.0:4150", "--insecure", "--advertise-native", "n1.example:9"], ("n1.example", 9)),
        (["--native", "127.0.0.1:0", "--advertise-native", "n1.example:9"], ("n1.example", 9)),
    ],
)
def test_advertised_client_address(arguments: list[str], told: tuple[str, int] | None) -> None:
    assert plan_startup(load(arguments, {})).addresses.native_advertised == told


@pytest.mark.parametrize(
    ("arguments", "variables", "insecure"),
    [
        ([], {}, False),
        (["--insecure"], {}, True),
        (["--insecure", "--native", "127.0.0.1:1"], {}, True),
        (["--insecure=false"], {"PLAIT_INSECURE": "true"}, False),
        ([], {"PLAIT_INSECURE": "1"}, True),
        ([], {"PLAIT_INSECURE": "false"}, False),
    ],
)
def test_opt_in_is_a_boolean_flag(arguments: list[str], variables: dict[str, str], insecure: bool) -> None:
    assert load(arguments, variables).insecure is insecure


def test_opt_in_is_logged_at_every_start() -> None:
    secret = ["--cluster-secret", "sixteen characters", "--peer", "0.0.0.0:4161", "--http", "off"]
    assert plan_startup(load(secret, {})).warnings == []
    plan = plan_startup(load(["--native", "0.0.0.0:4150", "--insecure", *secret], {}))
    assert len(plan.warnings) == 1
    assert "0.0.0.0:4150 is open to unauthenticated clients" in plan.warnings[0]
    assert len(plan_startup(load(["--native", "0.0.0.0:4150", "--insecure"], {})).warnings) == 3
