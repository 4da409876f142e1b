"""Files and paths as people save and write them."""

import os

import pytest

from plait.cli.common import contexts
from plait.cli.common.message_format import LineInvalid, LineReader
from plait.config.settings import Settings, SettingsError, load
from server.startup.admin_password import admin_password_hash
from server.startup.secret import cluster_secret, previous_cluster_secret
from server.testing import _read_definitions


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_settings_file_may_have_a_mark_and_lists(tmp_path, encoding):
    (file := tmp_path / "plait.toml").write_bytes('name = "é"\r\ninitial = ["a:1", "b:1"]\r\n'.encode(encoding))
    settings = load(["--config", str(file)], {})
    assert (settings.name, settings.initial) == ("é", "a:1,b:1")


@pytest.mark.parametrize(
    ("data", "cause"), [(b'name = "\xe9"', "save it as UTF-8"), (b"join = [1]", "Expected `str`")]
)
def test_a_wrong_settings_file_names_the_cause(tmp_path, data, cause):
    (file := tmp_path / "plait.toml").write_bytes(data)
    with pytest.raises(SettingsError, match=cause):
        load(["--config", str(file)], {})


def test_contexts_and_test_definitions_are_decoded_like_settings(tmp_path, monkeypatch):
    file = tmp_path / "file"
    monkeypatch.setattr(contexts, "contexts_path", lambda: file)
    for read, text in (
        (contexts.load_contexts, '{"current": "é"}'),
        (lambda: _read_definitions(str(file)), "# é\r\n[queues.orders]\r\n"),
    ):
        file.write_bytes(text.encode())
        clean = read()
        for encoding in ("utf-8-sig", "utf-16"):
            file.write_bytes(text.encode(encoding))
            assert read() == clean
        file.write_bytes(text.encode("cp1252"))
        with pytest.raises((contexts.ContextError, SettingsError), match="save the file as UTF-8"):
            read()


def test_a_tilde_is_the_home_directory_unless_data_is_already_there(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/srv")
    (tmp_path / "~/old").mkdir(parents=True)
    assert [load([], {"PLAIT_DATA": each}).data for each in ("~/new", "~/old")] == ["/srv/new", "~/old"]


def test_secrets_keep_their_meaning_and_get_a_warning(tmp_path, capsys):
    (file := tmp_path / "secret").write_text("0123456789abcdef \n", "utf-8-sig")
    settings = Settings(cluster_secret_file=str(file))
    assert cluster_secret(settings) == b"0123456789abcdef"
    assert previous_cluster_secret(settings) == b""
    admin_password_hash(Settings(admin_password_file=str(file)))
    warning = capsys.readouterr().err
    assert ("with a space" in warning, "0123" in warning) == (True, False)


async def lines_of(file, data):
    file.write_bytes(data)
    descriptor, lines = os.open(file, os.O_RDONLY), []
    try:
        reader = LineReader(descriptor)
        while (chunk := await reader.next()) is not None:
            lines += chunk
    finally:
        os.close(descriptor)
    return lines


async def test_only_a_files_first_mark_is_dropped_from_its_lines(tmp_path):
    mark, file = b"\xef\xbb\xbf", tmp_path / "lines"
    assert await lines_of(file, mark + b"a\r\n" + mark + b"b") == [b"a", mark + b"b"]
    assert (await lines_of(file, mark + b"a"), await lines_of(file, mark)) == ([b"a"], [])
    with pytest.raises(LineInvalid, match="UTF-16"):
        await lines_of(file, "a\nb\n".encode("utf-16"))


@pytest.mark.parametrize(
    ("data", "lines", "cause"),
    [
        ("a\nb".encode("utf-16-le"), [b"a\0", b"\0b\0"], "UTF-16"),
        ("a\nb".encode("utf-16-be"), [b"\0a\0", b"\0b"], "UTF-16"),
        ("\u4f60\n".encode("utf-16-le"), [b"`O", b"\0"], "UTF-16"),
        (b"a\rb\r", [b"a\rb\r"], "CR alone"),
    ],
)
async def test_lines_in_another_format_keep_their_bytes_and_get_a_warning(tmp_path, capsys, data, lines, cause):
    assert await lines_of(tmp_path / "lines", data) == lines
    assert capsys.readouterr().err.count(cause) == 1


async def test_a_long_file_gets_one_warning_and_a_clean_one_none(tmp_path, capsys):
    await lines_of(tmp_path / "lines", "a\n".encode("utf-16-le") * 200_000)
    assert capsys.readouterr().err.count("warning") == 1
    await lines_of(tmp_path / "lines", b"a\r\nb\rc\n")
    assert capsys.readouterr().err == ""
