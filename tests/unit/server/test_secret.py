"""The cluster secret: sources, length limits and redaction."""

from __future__ import annotations

from pathlib import Path

import pytest

from plait.cli.main import main
from plait.common import exit_codes
from plait.config.settings import Settings, SettingsError, fields, help_text, load
from server.startup.plan import plan_startup
from server.startup.secret import SECRET_CHARACTERS_MAX, SECRET_CHARACTERS_MIN, cluster_secret

SECRET = "correct horse battery staple"


def test_secret_defaults_to_none() -> None:
    assert cluster_secret(Settings()) == b""


def test_secret_comes_from_flag_variable_or_file(tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_text(f"  {SECRET}\n")
    settings = tmp_path / "plait.toml"
    settings.write_text(f'cluster_secret = "{SECRET}"\n')
    for arguments, variables in (
        (["--cluster-secret", SECRET], {}),
        (["--cluster-secret-file", str(file)], {}),
        (["--config", str(settings)], {}),
        ([], {"PLAIT_CLUSTER_SECRET": SECRET + "\n"}),
        ([], {"PLAIT_CLUSTER_SECRET_FILE": str(file)}),
    ):
        assert cluster_secret(load(arguments, variables)) == SECRET.encode()


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"", "must have at least 16 characters, got 0; generate one with: openssl rand -base64 32"),
        (b" " * 20, "got 0"),
        (b"x" * (SECRET_CHARACTERS_MIN - 1), "got 15"),
        (b"\xff" * 20, "is not text"),
        (b"x" * (SECRET_CHARACTERS_MAX + 1), "at most 1024 characters"),
        (b"x" * 100_000, "at most 1024 characters"),
    ],
)
def test_invalid_secret_file_is_rejected(content: bytes, message: str, tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_bytes(content)
    with pytest.raises(SettingsError) as found:
        cluster_secret(Settings(cluster_secret_file=str(file)))
    assert message in str(found.value)
    assert str(file) in str(found.value)


def test_length_bounds_are_inclusive(tmp_path: Path) -> None:
    for length in (SECRET_CHARACTERS_MIN, SECRET_CHARACTERS_MAX):
        file = tmp_path / "secret"
        file.write_text("x" * length + "\n")
        assert cluster_secret(Settings(cluster_secret_file=str(file))) == b"x" * length


def test_invalid_secret_gives_a_clear_error(tmp_path: Path) -> None:
    with pytest.raises(SettingsError, match="cannot read the cluster secret from /nowhere: No such file"):
        cluster_secret(Settings(cluster_secret_file="/nowhere"))
    with pytest.raises(SettingsError, match="are both set; remove one"):
        cluster_secret(Settings(cluster_secret=SECRET, cluster_secret_file="/nowhere"))
    with pytest.raises(SettingsError, match="setting cluster_secret: the cluster secret must have at least"):
        cluster_secret(Settings(cluster_secret="short"))


def test_secret_is_redacted(tmp_path: Path) -> None:
    settings = load(["--cluster-secret", SECRET], {})
    plan = plan_startup(settings)
    assert plan.secret == SECRET.encode()
    for shown in (repr(settings), str(settings), repr(plan), help_text()):
        assert SECRET not in shown
    assert "cluster_secret='...'" in repr(settings)
    assert "native='127.0.0.1:4150'" in repr(settings)


def test_invalid_secret_is_not_echoed(tmp_path: Path) -> None:
    file = tmp_path / "plait.toml"
    file.write_text("cluster_secret = 1234567890123456\n")
    with pytest.raises(SettingsError) as found:
        load(["--config", str(file)], {})
    assert "1234567890123456" not in str(found.value)
    assert "plait.toml:cluster_secret" in str(found.value)


def test_no_other_setting_is_redacted() -> None:
    assert [field.key for field in fields() if field.secret] == ["cluster_secret"]


def test_cli_rejects_short_secret_without_echoing_it(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["serve", "--cluster-secret", "hush"]) == exit_codes.USAGE
    told = capsys.readouterr().err
    assert "at least 16 characters" in told
    assert "hush" not in told
