"""How a bucket's client is configured, and what it says if it cannot connect."""

import socket
from datetime import UTC, datetime

import pytest
import trustme
from obstore.store import from_url

from plait.tools.backup.archive.backends.bucket_options import CLIENT_OPTIONS
from plait.tools.backup.archive.errors import StoreFailed
from plait.tools.backup.archive.store import Store
from tests.integration.backup.s3_stand_in import running_stand_in
from tests.integration.backup.test_stores import URL, in_trio, use_only

CA = trustme.CA()


@pytest.fixture(autouse=True)
def no_retries(monkeypatch):
    monkeypatch.setattr("plait.tools.backup.archive.backends.bucket.RETRIES", 0)


@pytest.fixture
def ca_file(tmp_path):
    CA.cert_pem.write_to_path(tmp_path / "ca.pem")
    return str(tmp_path / "ca.pem")


@pytest.fixture
def closed_endpoint():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


@pytest.mark.parametrize("variable", ["AWS_CA_BUNDLE", "SSL_CERT_FILE"])
@in_trio
async def test_a_private_ca_is_trusted_once_it_is_named(monkeypatch, ca_file, variable):
    with running_stand_in(CA.issue_cert("127.0.0.1")) as server:
        use_only(monkeypatch, server.variables)
        with pytest.raises(StoreFailed, match=rf"certificate of .* was rejected \(UnknownIssuer\).*{variable}"):
            await Store(URL).create("name", b"data")
        monkeypatch.setenv(variable, ca_file)
        assert await Store(URL).create("name", b"data")


@pytest.mark.parametrize(
    ("certificate", "cause"),
    [
        (CA.issue_cert("other.test"), r"\(NotValidForName\); use a host name"),
        (CA.issue_cert("127.0.0.1", not_after=datetime(2020, 1, 1, tzinfo=UTC)), r"\(Expired\); renew it"),
        (None, "TLS handshake with .* failed"),
    ],
    ids=["name", "expired", "plain"],
)
@in_trio
async def test_a_tls_failure_names_its_cause(monkeypatch, ca_file, certificate, cause):
    with running_stand_in(certificate) as server:
        endpoint = f"https://127.0.0.1:{server.server_port}"
        use_only(monkeypatch, server.variables | {"AWS_ENDPOINT_URL": endpoint, "AWS_CA_BUNDLE": ca_file})
        with pytest.raises(StoreFailed, match=cause):
            await Store(URL).create("name", b"data")


@in_trio
async def test_an_unusable_ca_file_is_not_taken_for_a_missing_object(monkeypatch, tmp_path):
    with running_stand_in() as server:
        use_only(monkeypatch, server.variables | {"AWS_CA_BUNDLE": str(tmp_path / "ca.pem")})
        with pytest.raises(StoreFailed, match="which AWS_CA_BUNDLE names: No such file"):
            await Store(URL).read("name")
        (tmp_path / "ca.pem").write_text("text")
        with pytest.raises(StoreFailed, match="has no certificate in PEM format"):
            await Store(URL).read("name")


@in_trio
async def test_the_environment_adds_to_the_clients_options(monkeypatch):
    agents = []
    with running_stand_in() as server:
        server.refusal = lambda _, headers: agents.append(headers["User-Agent"])
        use_only(monkeypatch, server.variables | {"AWS_USER_AGENT": "operator"})
        assert await Store(URL).create("name", b"data")  # over HTTP, which one of Plait's own options allows
    assert agents == ["operator"]


@in_trio
async def test_azure_takes_its_options_from_its_own_variables(monkeypatch):
    with running_stand_in() as server:
        account = {"AZURE_STORAGE_ACCOUNT_NAME": "dummy", "AZURE_STORAGE_ACCOUNT_KEY": "ZHVtbXk="}
        use_only(monkeypatch, account | {"AZURE_STORAGE_ENDPOINT": server.variables["AWS_ENDPOINT_URL"]})
        with pytest.raises(StoreFailed, match=r"is not encrypted.*AZURE_ALLOW_HTTP"):
            await Store("az://bucket/plait").read("name")
        monkeypatch.setenv("AZURE_ALLOW_HTTP", "true")
        assert await Store("az://bucket/plait").read("name") is None
        assert server.requests == ["GET"]


def test_obstore_knows_every_option(monkeypatch, closed_endpoint):
    use_only(monkeypatch, {"AWS_ACCESS_KEY_ID": "dummy", "AWS_SECRET_ACCESS_KEY": "dummy"})
    unknown = []
    for option in (*CLIENT_OPTIONS, "misspelled"):
        try:
            from_url(URL, endpoint=closed_endpoint, client_options={option: "1"})
        except Exception as error:  # most options also reject this value
            if "Invalid key" in str(error):
                unknown.append(option)
    assert unknown == ["misspelled"]


@in_trio
async def test_missing_credentials_are_not_blamed_on_the_store(monkeypatch, closed_endpoint):
    variables = {"AWS_ENDPOINT_URL": closed_endpoint, "AWS_METADATA_ENDPOINT": closed_endpoint}
    use_only(monkeypatch, variables | {"AWS_PROFILE": "backups", "AWS_EC2_METADATA_DISABLED": "true"})
    with pytest.raises(StoreFailed, match=r"found no credentials.*AWS_PROFILE.*\(Connection refused\)"):
        await Store(URL).read("name")
