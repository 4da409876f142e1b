"""Durations, sizes and other values, as people type them."""

import pytest

from plait.config.settings import SettingsError, check_spelling, load, parse_address, unknown_variables
from plait.config.values import format_duration, parse_duration_ms, parse_size


@pytest.mark.parametrize(
    ("texts", "milliseconds"),
    [
        (["1h30m", "1.5h", "90min", "1H 30m", "1 hour 30 minutes", " 5400 s "], 5_400_000),
        (["2 days", "2d", "48hrs"], 172_800_000),
        (["250ms", ".25s", "250MS"], 250),
        (["0", "0s"], 0),
    ],
)
def test_durations(texts, milliseconds):
    assert {parse_duration_ms(text) for text in [*texts, format_duration(milliseconds)]} == {milliseconds}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("300", "needs a unit, such as 300s"),
        ("1M", "minutes or months"),
        ("9" * 400 + "d", "too long"),
        *((text, "expected a duration") for text in ("", "1h30", "-1s", "1 month", "h", "1..5s")),
    ],
    ids=lambda text: text[:20],
)
def test_invalid_durations(text, message):
    with pytest.raises(ValueError, match=message):
        parse_duration_ms(text)


def test_sizes_without_an_i_are_decimal():
    assert {parse_size(text) for text in ("1G", "1g", "1GB", "1000 M", "0.001T")} == {10**9}
    assert {parse_size(text) for text in ("1Gi", "1GiB", "1024mi")} == {1 << 30}
    assert parse_size("1.5MiB") == 3 << 19


def test_flags_variables_and_keys_take_the_same_values(tmp_path):
    file = tmp_path / "plait.toml"
    file.write_text('dead_after_s = "1h30m"\ninsecure = "no"\n[log]\nlevel = "WARN"\n')
    found = load(
        ["--config", str(file), "--heartbeat-timeout-s", "5min", "--log-format", "JSON"],
        {"PLAIT_STORAGE__MIN_FREE_BYTES": "1Gi"},
    )
    assert (found.dead_after_s, found.heartbeat_timeout_s, found.storage.min_free_bytes) == (5400, 300, 1 << 30)
    assert (found.log.level, found.log.format, found.insecure) == ("warning", "json", False)
    assert load([], {"PLAIT_INSECURE": "Yes", "PLAIT_DEAD_AFTER_S": "null"}).insecure
    assert parse_address("plait://[::1]:4150/") == ("::1", 4150)


@pytest.mark.parametrize("text", ["400ms", "inf", "nan", "-1"])
def test_heartbeat_timeout_is_not_rounded_to_zero(text):
    with pytest.raises(SettingsError, match="seconds"):
        load(["--heartbeat-timeout-s", text], {})


def test_unknown_variables_get_a_hint_and_change_nothing():
    hints = {
        "PLAIT_LOG_LEVEL": "did you mean PLAIT_LOG__LEVEL?",
        "PLAIT_SEVER": "did you mean PLAIT_SERVER?",
        "PLAIT_XYZZY": "see plait serve --help",
    }
    silent = ["PLAIT_PORT", "PLAIT_PEER_SERVICE_HOST", "PLAIT_PORT_4150_TCP_ADDR", "PLAIT_ENV_A", "PLAIT_SERVER"]
    variables = dict.fromkeys([*hints, *silent, "PATH"], "tcp://10.0.0.1:4150")
    assert unknown_variables(variables) == hints
    assert load([], variables) == load([], {})


@pytest.mark.parametrize(
    "name", ["PLAIT_ADMIN_PASSWORD", "PLAIT_ADMIN_PASWORD_FILE", "PLAIT_ARCHIV", "PLAIT_DATAS"]
)
def test_misspelled_variable_for_a_path_or_a_secret_is_refused(name):
    with pytest.raises(SettingsError, match=f"unknown variable {name}; did you mean"):
        check_spelling({name: "value"})


def test_variables_of_clients_and_applications_are_not_refused():
    check_spelling(
        dict.fromkeys(["PLAIT_PASSWORD_FILE", "PLAIT_KAFKA_URL", "PLAIT_VERSION", "PLAIT_DATA"], "value")
    )
