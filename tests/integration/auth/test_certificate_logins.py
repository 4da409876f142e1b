"""Client certificates that name users."""

import shutil
import ssl
import subprocess
from contextlib import suppress

import pika
import pytest
import redis

import plait
from cluster.auth.certificates import user_names
from tests.integration.auth.identity import produce, running_site
from tests.integration.auth.logins import ADMIN
from tests.integration.secured import Authority, tls_flags


def secured(folder, authority, *flags):
    client_ca = "--tls-client-ca", authority.file, "--tls-client-auth", "optional"
    return running_site(folder, *tls_flags(authority.issue("server")), *client_ca, *flags, tls_ca=authority.file)


def logins(site, authority, name):
    """Return the protocols in which a certificate alone lets a client work."""
    file, works = authority.issue(name, common_name=name), []
    (context := ssl.create_default_context(cafile=authority.file)).load_cert_chain(file)
    files = {"ssl.ca.location": authority.file, "ssl.certificate.location": file, "ssl.key.location": file}
    config = {"bootstrap.servers": site.bootstrap, "security.protocol": "SSL", "log_level": 0, **files}
    if produce(config, "events") is None:
        works.append("kafka")
    with suppress(pika.exceptions.AMQPConnectionError):
        site.amqp(credentials=pika.credentials.ExternalCredentials(), ssl_options=pika.SSLOptions(context)).close()
        works.append("amqp")
    with (
        suppress(redis.AuthenticationError),
        site.redis(ssl=True, ssl_ca_certs=authority.file, ssl_certfile=file) as strings,
    ):
        assert strings.client_info()["user"] == name
        works.append("redis")
    with suppress(plait.AuthenticationFailed), site.native(ssl_context=context) as client:
        assert client.user == name
        works.append("native")
    sasl = site.kafka("SCRAM-SHA-256", *ADMIN.values(), **files) | {"security.protocol": "SASL_SSL"}
    assert produce(sasl, "for-administrators") is None
    return works


@pytest.mark.verify
def test_certificate_selects_an_existing_user(tmp_path):
    with secured(tmp_path, authority := Authority(tmp_path, "ca"), "--tls-client-user", "common-name") as site:
        site.admin.put_user("shop", tags=[])
        site.admin.grant("shop", write="events", configure="events")
        assert logins(site, authority, "shop") == ["kafka", "amqp", "redis", "native"]
        assert logins(site, authority, "stranger") == []
        refused = {each["protocol"] for each in site.events("login failed") if each["user"] == "stranger"}
        assert refused == {"kafka", "amqp", "redis", "native"}


@pytest.mark.verify
def test_certificates_name_no_user_by_default(tmp_path):
    with secured(tmp_path, authority := Authority(tmp_path, "ca")) as site:
        assert logins(site, authority, "admin") == []


def test_names_in_a_certificate():
    subject = [[("organizationName", "Shop, Inc.")], [("commonName", "a")], [("emailAddress", "a@b")]]
    certificate = {"subject": subject, "subjectAltName": [("DNS", "b"), ("URI", "spiffe://shop/a")]}
    assert user_names("subject", certificate, b"") == (r"1.2.840.113549.1.9.1=#1603614062,CN=a,O=Shop\, Inc.",)
    assert user_names("uri", certificate, b"") == ("spiffe://shop/a",)
    assert user_names("common-name", {"subject": [*subject, [("commonName", "admin")]]}, b"") == ()


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
def test_subject_from_a_plain_openssl_ca_logs_in_under_kafkas_name_or_its_old_one(tmp_path):
    (tmp_path / "names").write_text("subjectAltName=IP:127.0.0.1")
    new_key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for command in (
        f"req -x509 {new_key} -keyout ca.key -out ca.pem -subj /CN=company",
        f"req {new_key} -keyout own.key -out own.csr -subj /title=a/CN=shop",
        "x509 -req -in own.csr -CA ca.pem -CAkey ca.key -CAcreateserial -out own.pem -extfile names",
    ):
        subprocess.run(["openssl", *command.split()], cwd=tmp_path, check=True, capture_output=True)
    ca, certificate, key = (str(tmp_path / name) for name in ("ca.pem", "own.pem", "own.key"))
    flags = "--tls-cert", certificate, "--tls-key", key, "--tls-client-ca", ca, "--tls-client-user", "subject"
    files = {"tls_ca": ca, "tls_cert": certificate, "tls_key": key}
    with running_site(tmp_path, *flags, **files) as site:
        for name in ("CN=shop,2.5.4.12=#0c0161", "CN=shop,title=a"):
            site.user(name=name)
            with site.native(**files) as client:
                assert client.user == name
