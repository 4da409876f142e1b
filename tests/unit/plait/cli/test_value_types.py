"""Every flag accepts the kind of value that its help shows."""

import re
from datetime import UTC, datetime, timedelta

import pytest
from cyclopts import Token
from rich.console import Console

from plait.cli.app import build
from plait.cli.commands.resource import format_setting, parse_setting
from plait.cli.common.options import parse_position
from plait.config.settings import fields, help_text, load

EXAMPLES = {
    "DURATION": ["1h30m", "5min", "1.5h", "0.5 days"],
    "SIZE": ["2M", "2Mi", "2MB", "1.5MiB", "2000000"],
    "TIME": ["2026-01-31T12:00:00Z"],
    "INT": ["37"],
    "N": ["37"],
    "FLOAT": ["1.5"],
}
TYPES_BY_NAME = {
    r"-bytes$": "SIZE",
    r"(?<!per)-m?s$|timeout|^--(lease|idle|delay|retention)$|ttl$": "DURATION",
    r"-at$|^--(since|until)$": "TIME",
}


def commands(app, path=()):
    if app.default_command:
        yield path, app
    for name in app:
        if not name.startswith("-"):
            yield from commands(app[name], (*path, name))


def check_name(flag, shown):
    for pattern, expected in TYPES_BY_NAME.items():
        assert shown == expected or not re.search(pattern, flag), flag


@pytest.mark.verify
def test_every_flag_accepts_the_type_that_help_shows(capsys):
    root, seen = build(), set()
    for path, app in commands(root):
        root.help_print(list(path), console=Console(width=400))
        text = capsys.readouterr().out
        for argument in app.assemble_argument_collection():
            flag = argument.name
            if not flag.startswith("--") or argument.children or argument.hint is bool or not argument.show:
                continue
            shown = re.search(rf"^\W+ {flag}(?:,? -\w)? (\S+)", text, re.MULTILINE)[1]
            seen.add(shown)
            check_name(flag, shown)
            for example in EXAMPLES.get(shown, ()):
                argument.tokens = [Token(keyword=flag, value=example)]
                assert argument.convert_and_validate(), (path, flag, example)
    assert seen >= {"DURATION", "SIZE", "TIME", "POSITION", "INT", "ADDRESS", "NAME=VALUE"}


def test_every_setting_accepts_the_type_that_help_shows():
    for field in fields():
        assert f"{field.flag} {field.shape}".strip() in help_text()
        check_name(field.flag, field.shape)
        for example in EXAMPLES.get(field.shape, ()):
            assert load([field.flag, example], {}) != load([], {})


def test_positions():
    texts = ("earliest", "beginning", "LATEST", "end", "20260131", "2026-01-31")
    expected = ["beginning", "beginning", "end", "end", 20260131, datetime(2026, 1, 31, tzinfo=UTC)]
    assert list(map(parse_position, texts)) == expected
    before = datetime.now(UTC)
    for text in ("1h", "60 min ago"):
        assert before <= parse_position(text) + timedelta(hours=1) <= datetime.now(UTC)
    assert parse_position("999999w").year == 1970


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("lease_ms=300", 300),
        ("lease_ms=1h30m", 5_400_000),
        ("max_publish_bytes_per_s=1Mi", 1 << 20),
        ("retention_ms=None", None),
        ("paused=True", True),
        ("dead_letter=None", "None"),
    ],
)
def test_queue_and_topic_settings(text, value):
    assert parse_setting(text)[1] == value


def test_attributes_are_shown_as_json():
    assert format_setting("attributes", {"amqp.durable": True, "é": "b"}) == '{"amqp.durable": true, "é": "b"}'
