"""Client certificates that name users."""

import ssl
from contextlib import suppress

import pika
import redis

import plait
from cluster.auth.certificates import user_in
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


def test_certificate_selects_an_existing_user(tmp_path):
    with secured(tmp_path, authority := Authority(tmp_path, "ca"), "--tls-client-user", "common-name") as site:
        site.admin.put_user("shop", tags=[])
        site.admin.grant("shop", write="events", configure="events")
        assert logins(site, authority, "shop") == ["kafka", "amqp", "redis", "native"]
        assert logins(site, authority, "stranger") == []
        refused = {each["protocol"] for each in site.events("login failed") if each["user"] == "stranger"}
        assert refused == {"kafka", "amqp", "redis", "native"}


def test_certificates_name_no_user_by_default(tmp_path):
    with secured(tmp_path, authority := Authority(tmp_path, "ca")) as site:
        assert logins(site, authority, "admin") == []


def test_names_in_a_certificate():
    subject = [[("organizationName", "Shop, Inc.")], [("commonName", "a")], [("emailAddress", "a@b")]]
    certificate = {"subject": subject, "subjectAltName": [("DNS", "b"), ("URI", "spiffe://shop/a")]}
    assert user_in("subject", certificate) == r"1.2.840.113549.1.9.1=#1603614062,CN=a,O=Shop\, Inc."
    assert user_in("uri", certificate) == "spiffe://shop/a"
    assert user_in("common-name", {"subject": [*subject, [("commonName", "admin")]]}) == ""
