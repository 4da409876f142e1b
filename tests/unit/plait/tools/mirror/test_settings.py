"""URLs and properties files, as people write them."""

import pytest

from plait.cli.commands.mirror import OtherBroker, _other_endpoint
from plait.tools.mirror.endpoint import parse_endpoint
from plait.tools.mirror.kafka.settings import connection_settings, read_properties
from plait.wire.errors import BadRequest

JAVA = """# a consumer's file
security.protocol = SASL_SSL
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\
    username="app" \\
    password="a b;#=";
ssl.truststore.type=PEM
ssl.truststore.location: /ca.pem
isolation.level=read_uncommitted
"""


def test_url_keeps_a_plus_in_an_option():
    assert parse_endpoint("kafka://h?sasl.password=a+b%20c").options == {"sasl.password": "a+b c"}


def test_url_shows_no_login():
    endpoint = parse_endpoint("amqps://app:hunter%2F2@a,[::1]:7/%2Fshop?heartbeat=5")
    assert (endpoint.url, endpoint.password) == ("amqps://a:5671,[::1]:7/%2Fshop", "hunter/2")
    assert "hunter" not in repr(endpoint) + endpoint.without_secrets("'hunter/2' was refused")


@pytest.mark.parametrize(
    "url",
    [
        "app:hunter@h",
        "amqp://app:hunter",
        "amqp://app:12/hunter@h",
        "amqp://app:12?hunter@h",
        "redis://h/hunter",
        "kafka://",
    ],
)
def test_invalid_url_is_not_quoted(url):
    with pytest.raises(BadRequest) as raised:
        parse_endpoint(url)
    assert "hunter" not in raised.value.message


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
def test_java_properties(tmp_path, encoding, newline):
    (tmp_path / "file").write_text(JAVA, encoding, newline=newline)
    assert read_properties(str(tmp_path / "file")) == {
        "security.protocol": "SASL_SSL",
        "sasl.username": "app",
        "sasl.password": "a b;#=",
        "ssl.ca.location": "/ca.pem",
    }


@pytest.mark.parametrize(
    ("url", "protocol"),
    [
        ("kafka://h", "PLAINTEXT"),
        ("kafkas://u:p@h", "SASL_SSL"),
        ("kafkas://h?security.protocol=plaintext", "SSL"),
        ("kafka://h?security.protocol=ssl", "SSL"),
    ],
)
def test_tls_is_used_if_anything_asks_for_it(url, protocol):
    assert connection_settings(parse_endpoint(url))["security.protocol"] == protocol


def test_java_oauth_login(tmp_path):
    (tmp_path / "file").write_text(
        "security.protocol=SASL_SSL\n"
        "sasl.mechanism=OAUTHBEARER\n"
        "sasl.login.callback.handler.class=OAuthBearerLoginCallbackHandler\n"
        "sasl.jaas.config=OAuthBearerLoginModule required clientId='app' clientSecret='s' extension_pool=p;\n"
    )
    endpoint = parse_endpoint("kafka://h")
    endpoint.options.update(read_properties(str(tmp_path / "file")))
    with pytest.raises(BadRequest, match="OAUTHBEARER needs"):
        connection_settings(endpoint)
    endpoint.options["sasl.oauthbearer.token.endpoint.url"] = "https://login.example/token"
    assert connection_settings(endpoint) == {
        "client.id": "plait-mirror",
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.oauthbearer.method": "oidc",
        "sasl.oauthbearer.token.endpoint.url": "https://login.example/token",
        "sasl.oauthbearer.client.id": "app",
        "sasl.oauthbearer.client.secret": "s",
        "sasl.oauthbearer.extensions": "pool=p",
    }


@pytest.mark.parametrize("quote", ['"', "'"])
def test_quoted_values(tmp_path, quote):
    text = "ssl.truststore.type=~pem~\nssl.truststore.location = ~/my ca.pem~\nsasl.mechanism=~PLAIN~\n"
    (tmp_path / "file").write_text(text.replace("~", quote))
    assert read_properties(str(tmp_path / "file")) == {"ssl.ca.location": "/my ca.pem", "sasl.mechanism": "PLAIN"}
    (tmp_path / "file").write_text(f"sasl.password={quote}hunter2{quote}")
    with pytest.raises(BadRequest, match="quotes around the value") as refusal:
        read_properties(str(tmp_path / "file"))
    assert "hunter2" not in str(refusal.value)


def test_a_misspelled_truststore_type_is_named(tmp_path):
    (tmp_path / "file").write_text("ssl.truststore.type=PEM # ours\nssl.truststore.location=/ca.pem\n")
    with pytest.raises(BadRequest, match="type is 'PEM # ours'"):
        read_properties(str(tmp_path / "file"))


def test_a_space_after_the_other_brokers_password_is_named(tmp_path, capsys):
    (tmp_path / "file").write_text("secret \n")
    endpoint = _other_endpoint("amqp://app@127.0.0.1", OtherBroker(password_file=str(tmp_path / "file")))
    assert endpoint.password == "secret "
    assert "ends with a space" in capsys.readouterr().err


def test_a_space_after_a_backslash_is_read_and_latin_1_is_named(tmp_path):
    text = '# für Prod\nsasl.jaas.config=Module required \\ \n  username="app" \\\t\r\n  password="pä";\n'
    (tmp_path / "file").write_bytes(text.encode())
    assert read_properties(str(tmp_path / "file")) == {"sasl.username": "app", "sasl.password": "pä"}
    (tmp_path / "file").write_bytes(text.encode("iso-8859-1"))
    with pytest.raises(BadRequest, match="save it as UTF-8"):
        read_properties(str(tmp_path / "file"))
