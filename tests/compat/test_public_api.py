"""What the last release's guides and reference show still exists, and accepts the same calls."""

from __future__ import annotations

from dataclasses import asdict
from functools import reduce
from importlib import import_module
from pkgutil import resolve_name

import pytest

import plait
from plait.worker.options import HandlerOptions, JobOptions, Policy, QueueOptions
from tests.compat import surface
from tests.compat.processes import RELEASES
from tests.compat.recorded import accepts_old_calls, differences, load, missing

REMOVED = {
    "names": {"Held", "Peeked", "Redriven", "redriven"},
    "parameters": {"KEYWORD_ONLY outside=None"},
    "flags": {"--passing", "--take"},
    "log events": {"too many gaps to compact all"},
}
"""What the release had, but only for older programs and nodes. Its guides and reference show none of these."""


def without_removed(recorded):
    """Return the recorded API without the keys and list items that were removed on purpose."""
    removed = set().union(*REMOVED.values())
    if isinstance(recorded, dict):
        return {key: without_removed(value) for key, value in recorded.items() if key not in removed}
    if isinstance(recorded, list):
        return [without_removed(item) for item in recorded if not (isinstance(item, str) and item in removed)]
    return recorded


API = load(RELEASES[-1], "api")
API |= {section: without_removed(API[section]) for section in ("exports", "classes", "commands", "log events")}


def worker_options(path, name):
    """Return the options that a worker's decorator takes as a TypedDict, in the form of recorded parameters."""
    known = {"queue": QueueOptions, "subscription": HandlerOptions, "cron": JobOptions}
    if path != "plait.worker.app:Worker" or name not in known:
        return []
    defaults = asdict(Policy()) | {"concurrency": 1}  # outside the pool
    return [f"KEYWORD_ONLY {option}={defaults.get(option)!r}" for option in known[name].__optional_keys__]


def test_modules_keep_their_exports():
    for name, exports in API["exports"].items():
        module = import_module(name)
        assert [export for export in exports if not hasattr(module, export)] == [], name
    assert set(API["exports"]["plait"]) <= set(plait.__all__)


@pytest.mark.parametrize("path", API["classes"])
def test_class_keeps_its_module_members_and_signatures(path):
    members = surface.members(resolve_name(path))
    for name, old in API["classes"][path].items():
        assert name in members
        new = members[name]
        if "attribute" in (old, new):
            assert new == old, name
        else:
            assert new["async"] == old["async"], name
            assert accepts_old_calls(old["parameters"], new["parameters"] + worker_options(path, name)), name


def test_subscribe_keeps_its_options():
    for old in API["overloads"]:
        assert any(accepts_old_calls(old, new) for new in surface.subscribe_overloads()), old


@pytest.fixture(scope="module")
def commands():
    return surface.commands()


def test_commands_keep_their_flags_and_arguments(commands):
    assert set(API["commands"]) <= set(commands)
    for name, old in API["commands"].items():
        assert set(old["flags"]) <= set(commands[name]["flags"]), name
        assert set(old["positional"]) <= set(commands[name]["positional"]), name
        assert commands[name]["required"] <= old["required"], name


@pytest.mark.parametrize("key", API["settings"])
def test_setting_is_read_from_its_flag_variable_and_file_key(key, tmp_path):
    flag, variable = API["settings"][key]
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


def test_errors_keep_their_codes_and_details():
    assert list(differences(API["errors"], surface.errors())) == []
    assert missing(API["error details"], surface.error_details()) == []


def test_log_events_keep_their_texts_and_fields():
    assert missing(API["log events"], surface.log_events()) == []


@pytest.mark.parametrize("kind", API["strings"])
def test_fixed_strings_are_still_in_the_source(kind):
    assert set(API["strings"][kind]) - surface.source_strings() == set()
