"""TLS settings are checked before the broker starts."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from plait.config.settings import SettingsError, load
from server.startup.plan import check_authentication, plan_startup
from tests.integration.secured import Authority, peer_flags, tls_flags


@pytest.fixture
def ca(tmp_path):
    return Authority(tmp_path, "ca")


def plan(*flags):
    return plan_startup(load(flags, {}))


def test_bad_settings_name_their_cause(ca):
    one, other = ca.issue("one"), ca.issue("other")
    for flags, told in [
        (["--tls-cert", one], "tls_key: required"),
        ([*tls_flags(one), "--tls-client-auth", "required"], "tls_client_ca: required"),
        (["--peer-tls-mode", "accept"], "peer_tls_cert: required"),
        (["--peer-tls-mode", "on"], "not one of accept, prefer, require"),
        (["--tls-cert", one, "--tls-key", other], "does not belong to the certificate"),
        (tls_flags(one + ".missing"), "No such file"),
        (tls_flags(__file__), "not in PEM format"),
        ([*tls_flags(one), "--tls-client-ca", __file__], "no certificate in PEM format"),
        ([*tls_flags(one), "--tls-client-ca", ca.file, *peer_flags(ca, other)], "could pass as a node"),
    ]:
        with pytest.raises(SettingsError, match=told):
            plan(*flags)


@pytest.mark.parametrize("year", [2049, 2050])  # the encoding changes
def test_expiry_is_read(ca, year):
    expiry = datetime(year, 2, 3, 4, 5, 6, tzinfo=UTC)
    certificate = plan(*tls_flags(ca.issue("server", not_after=expiry))).client_certificate
    assert certificate.contexts.expires_s == expiry.timestamp()


def test_only_required_peer_tls_protects_the_peer_port(ca):
    flags = ["--peer", "0.0.0.0:4151", *peer_flags(ca, ca.issue("node"))]
    assert plan(*flags).warnings == []
    with pytest.raises(SettingsError, match="unauthenticated peers"):
        plan(*flags, "--peer-tls-mode", "prefer")


def test_exposed_tls_port_needs_users_or_required_certificates(ca):
    def check(*flags, has_users=False):
        settings = load(["--native", "0.0.0.0:4150", "--peer", ":4151", *tls_flags(ca.issue("a")), *flags], {})
        check_authentication(settings, plan_startup(settings), has_users)

    check(has_users=True)
    check("--tls-client-ca", ca.file)
    for flags in ([], ["--tls-client-ca", ca.file, "--tls-client-auth", "optional"]):
        with pytest.raises(SettingsError, match="give --admin-password-file"):
            check(*flags)
