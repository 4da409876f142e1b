"""Password files as people save them, and as they replace them while a client runs."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import plait.blocking
from plait.client.network import connection
from plait.config.password_file import PasswordFile, read_password_file
from plait.wire.errors import AuthenticationFailed
from tests.compat.processes import wait_until
from tests.integration.secured import running


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    folder = tmp_path_factory.mktemp("broker")
    (folder / "password").write_text("admin password\n\n")
    with running(folder, "--admin-password-file", str(folder / "password")) as broker:
        yield broker.address()


@pytest.fixture
def admin(address):
    with plait.blocking.connect(address, user="admin", password="admin password") as client:
        yield client


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setenv("PLAIT_PASSWORD_FILE", str(tmp_path / "password"))
    return tmp_path / "password"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le"])
@pytest.mark.parametrize("text", ["pä ss", "pä ss\n\n", "pä ss\r\n\r\n", "\npä ss\n", "pä ss\r", "pä ss\n \n"])
def test_empty_lines_and_the_encoding_are_no_part_of_a_password(file, text, encoding):
    file.write_bytes(text.encode(encoding))
    assert read_password_file(str(file)) == "pä ss"


def test_a_second_line_is_refused(file):
    file.write_text("# shop\nsecret\n")
    with pytest.raises(plait.BadRequest, match="has 2 lines"):
        read_password_file(str(file))


@pytest.mark.parametrize(
    ("user", "text", "note"),
    [("a", "secret \n", "with a space"), ("b", '"secret"\n', "quotation mark"), ("c", "secret\x7f", "invisible")],
)
def test_a_refused_login_names_what_the_file_has_besides_the_password(address, admin, file, user, text, note):
    admin.create_user(user, "secret")
    file.write_text(text)
    with pytest.raises(AuthenticationFailed, match=note), plait.blocking.connect(address, user=user):
        pass


def test_a_client_waits_for_its_file_after_its_password_has_ended(address, admin, file):
    admin.create_user("worker", "first")
    file.write_text("first\n")
    with plait.blocking.connect(address, user="worker") as client, ThreadPoolExecutor(1) as pool:
        admin.change_password("second", user="worker")
        wait_until(lambda: client._inner._connection._refusals, "a refused login")
        listed = pool.submit(client.list)
        file.write_text("second\n")
        assert listed.result() == []


def test_clients_that_share_a_file_all_follow_it(address, admin, file):
    """A worker and the connection of its tasks share one."""
    admin.create_user("pair", "first")
    file.write_text("first\n")
    connect = partial(plait.blocking.connect, address, user="pair", password=PasswordFile(str(file)))
    with connect() as worker, connect() as tasks:
        file.write_text("second\n")
        admin.change_password("second", user="pair")
        for client in (worker, tasks):
            wait_until(lambda client=client: client._inner._connection.incarnation > 1, "a new login")
            assert client.list() == []


def test_a_client_gives_up_if_its_file_is_not_replaced(address, admin, file, monkeypatch):
    monkeypatch.setattr(connection, "NEW_PASSWORD_S", 0.0)
    admin.create_user("revoked", "first")
    file.write_text("first\n")
    with plait.blocking.connect(address, user="revoked", deadline_s=600) as client:
        admin.change_password("second", user="revoked")
        with pytest.raises(AuthenticationFailed):
            client.list()
