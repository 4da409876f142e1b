"""The public names of the releases still exist and accept the same calls."""

from __future__ import annotations

from functools import reduce
from importlib import import_module
from pkgutil import resolve_name

import pytest

import plait
from tests.compat import surface
from tests.compat.processes import RELEASES
from tests.compat.recorded import accepts_old_calls, differences, load, missing

APIS = {release: load(release, "api") for release in RELEASES}


@pytest.fixture(params=RELEASES)
def api(request):
    return APIS[request.param]


def each_of(section: str) -> list[tuple[str, str]]:
    """Return (release, key) for the entries of a section, without those that repeat an earlier release's."""
    entries = (
        (release, key, value) for release in RELEASES[::-1] for key, value in APIS[release][section].items()
    )
    return list({(key, repr(value)): (release, key) for release, key, value in entries}.values())


def test_modules_keep_their_exports(api):
    for name, exports in api["exports"].items():
        module = import_module(name)
        assert [export for export in exports if not hasattr(module, export)] == [], name
    assert set(api["exports"]["plait"]) <= set(plait.__all__)


@pytest.mark.parametrize(("release", "path"), each_of("classes"))
def test_class_keeps_its_module_members_and_signatures(release, path):
    members = surface.members(resolve_name(path))
    for name, old in APIS[release]["classes"][path].items():
        assert name in members
        new = members[name]
        if "attribute" in (old, new):
            assert new == old, name
        else:
            assert new["async"] == old["async"], name
            assert accepts_old_calls(old["parameters"], new["parameters"]), name


def test_subscribe_keeps_its_options(api):
    for old in api["overloads"]:
        assert any(accepts_old_calls(old, new) for new in surface.subscribe_overloads()), old


@pytest.fixture(scope="module")
def commands():
    return surface.commands()


def test_commands_keep_their_flags_and_arguments(api, commands):
    assert set(api["commands"]) <= set(commands)
    for name, old in api["commands"].items():
        assert set(old["flags"]) <= set(commands[name]["flags"]), name
        assert set(old["positional"]) <= set(commands[name]["positional"]), name
        assert commands[name]["required"] <= old["required"], name


@pytest.mark.parametrize(("release", "key"), each_of("settings"))
def test_setting_is_read_from_its_flag_variable_and_file_key(release, key, tmp_path):
    flag, variable = APIS[release]["settings"][key]
    samples = {
        **dict.fromkeys(("insecure", "all_protocols", "reset_admin_password", "sqs_cooldowns", "testing"), True),
        **dict.fromkeys(("shards", "shard_port_offset", "coordinators"), 7),
        "sqs_region": "eu-west-1",
        "kafka_auto_create_topics": False,
        "console": "off",
        **dict.fromkeys(("amqp_consumer_timeout_s", "heartbeat_timeout_s", "kafka_default_partitions"), 7),
        "peer_tls_mode": "prefer",
        "tls_client_auth": "optional",
        "tls_client_user": "subject",
        "log.format": "json",
        "log.level": "debug",
        "archive_interval": 7,
        "archive_keep": 7,
        "dead_after_s": 7,
        "connections_max": 7,
    }
    value = samples.get(key, 2 << 20 if key.endswith("_bytes") else "127.0.0.100:14150")
    text = str(value).lower()
    file = tmp_path / "plait.toml"
    file.write_text(f"{key} = {value!r}".lower())
    for flags, variables in (
        ([f"{flag}={text}"], {}),
        ([], {variable: text}),
        (["--config", str(file)], {}),
        ([], {"PLAIT_CONFIG": str(file)}),
    ):
        settings = resolve_name("plait.config.settings:load")(flags, variables)
        assert reduce(getattr, key.split("."), settings) == value


def test_errors_keep_their_codes_and_details(api):
    assert list(differences(api["errors"], surface.errors())) == []
    assert missing(api["error details"], surface.error_details()) == []


def test_log_events_keep_their_texts_and_fields(api):
    assert missing(api["log events"], surface.log_events()) == []


@pytest.mark.parametrize(("release", "kind"), each_of("strings"))
def test_fixed_strings_are_still_in_the_source(release, kind):
    assert set(APIS[release]["strings"][kind]) - surface.source_strings() == set()
