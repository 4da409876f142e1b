"""Broker settings: sources, precedence and error messages."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.catalogue.cluster_settings import ClusterSettings
from cluster.catalogue.machine import COORDINATORS, COORDINATORS_MAX
from gateways.native.limits import GatewayLimits
from plait.config.settings import (
    Settings,
    SettingsError,
    fields,
    format_size,
    help_text,
    http_address,
    load,
    parse_address,
    parse_size,
    unknown_variables,
)
from plait.wire.batch import BatchLimits
from replication.storage.settings import StorageSettings
from server.lifecycle import node_settings
from server.startup.plan import plan_startup


def test_defaults_apply_without_configuration() -> None:
    assert load([], {}) == Settings()
    assert Settings().native == "127.0.0.1:4150"
    assert Settings().data == "./plait-data"


def test_a_flag_overrides_a_variable_and_a_variable_overrides_the_file(tmp_path: Path) -> None:
    file = tmp_path / "plait.toml"
    file.write_text('native = "a:1"\ndata = "file"\nready_file = "file"\n[log]\nformat = "json"\n')
    variables = {"PLAIT_CONFIG": str(file), "PLAIT_DATA": "variable", "PLAIT_READY_FILE": "variable"}
    found = load(["--ready-file", "flag"], variables)
    assert (found.native, found.data, found.ready_file, found.log.format) == ("a:1", "variable", "flag", "json")


def test_config_flag_overrides_config_variable(tmp_path: Path) -> None:
    file = tmp_path / "plait.toml"
    file.write_text('native = "a:1"\n')
    assert load(["--config", str(file)], {"PLAIT_CONFIG": "/nowhere"}).native == "a:1"


@pytest.mark.parametrize("arguments", [["--log-format=json"], ["--log-format", "json"]])
def test_flags_accept_space_or_equals(arguments: list[str]) -> None:
    assert load(arguments, {}).log.format == "json"


def test_nested_settings_have_two_underscores_in_their_variable() -> None:
    assert load([], {"PLAIT_STORAGE__WAL_FILE_BYTES": "64MiB"}).storage.wal_file_bytes == 64 << 20


def test_empty_variable_is_ignored() -> None:
    assert load([], {"PLAIT_LOG__LEVEL": ""}).log.level == "info"


@pytest.mark.parametrize("empty", ["", " "])
@pytest.mark.parametrize("key", ["data", "admin_password_file", "tls_cert", "cluster_secret", "archive", "join"])
def test_empty_value_that_would_misplace_data_or_drop_a_protection_is_refused(key, empty, tmp_path) -> None:
    file = tmp_path / "plait.toml"
    file.write_text(f'{key} = "{empty}"')
    for arguments, variables in (
        ([f"--{key.replace('_', '-')}", empty], {}),
        ([], {f"PLAIT_{key.upper()}": empty}),
        (["--config", str(file)], {}),
        (["--config", empty], {}),
        ([], {"PLAIT_CONFIG": empty}),
    ):
        with pytest.raises(SettingsError, match="is empty"):
            load(arguments, variables)


@pytest.mark.parametrize(
    "name",
    [
        "PLAIT_PORT",
        "PLAIT_PORT_4150_TCP",
        "PLAIT_PORT_4150_TCP_ADDR",
        "PLAIT_SERVICE_HOST",
        "PLAIT_0_SERVICE_PORT_A",
    ],
)
def test_kubernetes_service_variables_are_ignored(name: str) -> None:
    assert unknown_variables({name: "tcp://10.0.0.1:4150"}) == {}


@pytest.mark.parametrize("name", ["PLAIT_SERVER", "PLAIT_NAMESPACE", "PLAIT_PROFILE", "OTHER_NATIVE"])
def test_unrelated_variables_are_ignored(name: str) -> None:
    assert unknown_variables({name: "x"}) == {}


def test_unknown_file_key_reports_location_and_suggestion(tmp_path: Path) -> None:
    file = tmp_path / "plait.toml"
    file.write_text('[log]\nfromat = "json"\n')
    with pytest.raises(SettingsError, match=r"plait\.toml:log\.fromat; did you mean log\.format\?"):
        load(["--config", str(file)], {})


@pytest.mark.parametrize(
    ("arguments", "variables", "message"),
    [
        (["--natve", "x"], {}, "unknown flag --natve; did you mean --native?"),
        (["--native"], {}, "flag --native needs a value"),
        (["queue"], {}, "takes flags only, not 'queue'"),
        (["--max-record-bytes", "many"], {}, "flag --max-record-bytes: 'many' is not allowed"),
        (["--max-record-bytes", "0"], {}, "`int` >= 1"),
        ([], {"PLAIT_LOG__FORMAT": "xml"}, "variable PLAIT_LOG__FORMAT: 'xml' is not one of console, json"),
        (["--config", "/nowhere/plait.toml"], {}, "cannot read the settings file /nowhere/plait.toml"),
    ],
)
def test_invalid_value_reports_its_source(arguments: list[str], variables: dict[str, str], message: str) -> None:
    with pytest.raises(SettingsError) as caught:
        load(arguments, variables)
    assert message in str(caught.value)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("native = ", "is not TOML"),
        ("log = 3\n", "plait.toml:log must be a table"),
        ("native = 3\n", "plait.toml:native: 3 is not allowed"),
        ("connections_max = true\n", "plait.toml:connections_max"),
        ("zzz = 1\n", "expected one of"),
    ],
)
def test_a_bad_file_is_named_with_its_key(text: str, message: str, tmp_path: Path) -> None:
    file = tmp_path / "plait.toml"
    file.write_text(text)
    with pytest.raises(SettingsError) as caught:
        load(["--config", str(file)], {})
    assert message in str(caught.value)


@pytest.mark.parametrize(
    ("text", "size"), [("65536", 65_536), ("64KiB", 65_536), ("1 MB", 10**6), ("2gib", 2 << 30), ("7b", 7)]
)
def test_sizes_have_units(text: str, size: int) -> None:
    assert parse_size(text) == size


@pytest.mark.parametrize("text", ["", "x", "1.5", "-1", "3 parsecs"])
def test_invalid_size_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="expected a number of bytes"):
        parse_size(text)


@pytest.mark.parametrize("size", [0, 1, 1000, 1024, 3 << 20, 5 << 30])
def test_formatted_size_can_be_parsed(size: int) -> None:
    assert parse_size(format_size(size)) == size


@pytest.mark.parametrize(
    ("text", "address"),
    [("127.0.0.1:0", ("127.0.0.1", 0)), ("[::1]:4150", ("::1", 4150)), (":4150", ("127.0.0.1", 4150))],
)
def test_valid_addresses_are_parsed(text: str, address: tuple[str, int]) -> None:
    assert parse_address(text) == address


@pytest.mark.parametrize("text", ["", "localhost", "a:b", "a:65536", "a:-1", "a:"])
def test_invalid_address_is_rejected(text: str) -> None:
    with pytest.raises(SettingsError, match="write HOST:PORT"):
        parse_address(text)


def test_help_shows_every_setting_with_its_variable_and_default() -> None:
    text = help_text()
    for field in fields():
        assert f"  {field.flag} " in text
        assert field.variable in text
        assert field.description in " ".join(text.split())
    assert "Default: 1MiB" in text


def test_every_setting_has_a_description_and_can_be_given_as_text() -> None:
    for field in fields():
        assert field.description
        text = "|".join(field.choices[:1]) or str(1 if field.default in (None, "") else field.default)
        load([f"{field.flag}={text}"], {})


def test_defaults_are_those_of_the_server() -> None:
    settings = Settings()
    assert settings.connections_max == GatewayLimits().connections_max
    assert settings.storage.wal_file_bytes == StorageSettings().wal_file_bytes
    shared = ClusterSettings()
    assert shared.min_free_bytes == StorageSettings().low_space_bytes  # until a node has the catalogue
    told = {field.key: field.otherwise for field in fields() if field.default is None}
    assert told == {
        "coordinators": f"the initial nodes times --shards, from {COORDINATORS} to {COORDINATORS_MAX}",
        "max_record_bytes": f"{format_size(BatchLimits().max_record_bytes)}, or 17MiB with another protocol",
        "tls_client_auth": "required, with --tls-client-ca",
        "tls_client_user": "none",
        "peer_tls_mode": "require, with --peer-tls-cert",
        "dead_after_s": f"the cluster's dead_after_s ({shared.dead_after_s})",
        "storage.min_free_bytes": f"the cluster's min_free_bytes ({format_size(shared.min_free_bytes)})",
    }


@pytest.mark.parametrize(
    ("flags", "dead_after_ms", "low_bytes", "shares_space"),
    [
        ([], None, StorageSettings().low_space_bytes, True),
        (["--dead-after-s", "5", "--storage-min-free-bytes", "1MiB"], 5_000, 1 << 20, False),
        (["--storage-min-free-bytes=0"], None, 0, False),
    ],
)
def test_explicit_node_setting_overrides_cluster_setting(
    flags: list[str], dead_after_ms: int | None, low_bytes: int, shares_space: bool
) -> None:
    settings = load(flags, {})
    told = node_settings(settings, plan_startup(settings))
    assert told.controller.dead_after_ms == dead_after_ms
    assert (told.storage.low_space_bytes, told.shares_space) == (low_bytes, shares_space)
    assert told.storage.critical_space_bytes < max(low_bytes, 1)


@pytest.mark.parametrize(
    ("http", "native", "address"),
    [
        ("", ("127.0.0.1", 4150), ("127.0.0.1", 4152)),
        ("", ("::1", 0), ("::1", 0)),
        ("", ("127.0.0.1", 65_534), None),
        ("off", ("127.0.0.1", 4150), None),
        ("0.0.0.0:80", ("127.0.0.1", 4150), ("0.0.0.0", 80)),
        (":9000", ("127.0.0.1", 4150), ("127.0.0.1", 9000)),
    ],
)
def test_http_listen_address(http: str, native: tuple[str, int], address: tuple[str, int] | None) -> None:
    assert http_address(http, native) == address


def test_invalid_http_address_is_rejected() -> None:
    with pytest.raises(SettingsError):
        http_address("nowhere", ("127.0.0.1", 4150))


def test_shards_is_a_number_or_auto() -> None:
    assert [load([f"--shards={text}"], {}).shards for text in ("3", " Auto")] == [3, "auto"]
    for text in ("0", "65", "many", "1.5"):
        with pytest.raises(SettingsError, match="expected auto or a number from 1 to 64"):
            load([f"--shards={text}"], {})
