"""CLI output and exit codes, against a broker started by the CLI."""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from plait.blocking import connect
from plait.broker_process import BrokerProcess
from plait.cli import app
from plait.wire.errors import TransactionAborted
from tests.integration.cli.command_line import COMMAND_S, ROOT, CommandLine, environment
from tests.sampling import sampled


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as running:
        yield running


@pytest.fixture(scope="module")
def plait(broker: BrokerProcess) -> CommandLine:
    return CommandLine(broker.address)


def shown_first(page: str, heading: str) -> list[list[str]]:
    """Return the first commands under a heading of a doc page, except those that run forever."""
    block = (ROOT / page).read_text().partition(heading)[2].split("```")[1]
    commands = [shlex.split(line, comments=True) for line in block.splitlines() if line.startswith("plait ")]
    endless = {"serve", "--follow", "--group"}
    return [arguments for _, *arguments in commands if endless.isdisjoint(arguments)]


@pytest.mark.verify
@pytest.mark.parametrize(
    ("page", "heading", "last"),
    [
        ("README.md", "# Plait\n", "hello\n"),
        ("docs/reference/cli.md", "## Queue example\n", "one order\n"),
        ("docs/reference/cli.md", "## Topic example\n", "alarms"),
    ],
)
def test_documented_commands_run(plait: CommandLine, tmp_path: Path, page: str, heading: str, last: str) -> None:
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    (tmp_path / "orders.txt").write_text("two\nthree\n")
    commands = shown_first(page, heading)
    assert len(commands) > 2
    said = [plait.run("--namespace", tmp_path.name, *arguments, folder=tmp_path) for arguments in commands]
    assert last in said[-1]


def test_publish_needs_standard_input_only_to_read_it(plait, broker, monkeypatch, capsys):
    plait.run("queue", "create", "no-input")
    monkeypatch.setattr(sys, "stdin", None)  # as when the process starts with it closed
    publish = ["publish", "no-input", "--server", broker.address]
    assert app.run([*publish, "hello"]) == 0
    assert app.run([*publish, "--from", "-"]) == 2
    assert "standard input is closed" in capsys.readouterr().err


@pytest.mark.verify
def test_queue_lifecycle(plait: CommandLine) -> None:
    assert "is ready with 1 partition" in plait.run("queue", "create", "orders", "--lease", "1m")
    assert "offset 0" in plait.run("publish", "orders", "one", "--key", "k", "--header", "a=b")
    assert "published 2 messages" in plait.run("publish", "orders", "--from", "-", given=b"two\nthree\n")
    (listed,) = [line for line in plait.run("queue", "list").splitlines() if line.startswith("orders")]
    assert listed.split()[:3] == ["orders", "1", "3"]
    assert plait.run("consume", "orders", "--max", "1") == "one\n"
    assert plait.run("consume", "orders") == "two\nthree\n"
    assert plait.run("consume", "orders") == ""
    assert plait.run("queue", "delete", "orders") == "deleted queue orders\n"
    assert "[not_found]" in plait.run("queue", "describe", "orders", code=1)


def test_missing_dead_letter_queue_is_reported(plait: CommandLine) -> None:
    plait.run("queue", "create", "mistyped", "--dead-letter", "fialed")
    assert plait.aside == "plait: queue fialed does not exist yet; dead letters are kept until it is created\n"
    plait.run("queue", "create", "failed-ones")
    plait.run("queue", "set", "mistyped", "dead_letter=failed-ones")
    assert plait.aside == ""
    plait.run("queue", "set", "mistyped", "dead_letter=none")
    assert plait.aside == ""


def test_connecting_to_the_wrong_listener_is_reported(broker: BrokerProcess) -> None:
    said = CommandLine(broker.http).run("queue", "list", code=1)
    assert f"{broker.http} does not speak Plait's protocol" in said


@pytest.mark.verify
def test_settings_are_changed_and_a_queue_is_paused(plait: CommandLine) -> None:
    plait.run("queue", "create", "changed", "--single-active-consumer", "--expires", "1h", "--leases", "soft")
    told = plait.run("queue", "set", "changed", "lease_ms=60s", "max-backlog-bytes=1MiB", "max_deliveries=none")
    assert told == "updated queue changed: lease_ms=1m, max_backlog_bytes=1MiB, max_deliveries=none\n"
    assert "[setting_invalid]" in plait.run("queue", "set", "changed", "partitions=3", code=1)
    assert "is a queue, not a topic" in plait.run("topic", "set", "changed", "lease_ms=1s", code=1)
    assert "paused queue changed" in plait.run("queue", "pause", "changed")
    plait.run("publish", "changed", "one")
    shown = " ".join(plait.run("queue", "describe", "changed").split())
    assert "paused yes single_active_consumer yes auto_delete no expires_ms 1h" in shown
    assert "leases soft" in shown
    assert plait.run("queue", "resume", "changed") == "resumed queue changed\n"
    assert plait.run("consume", "changed", "--priority", "3", "--exclusive") == "one\n"


def test_consume_with_no_ack_removes_nothing(plait: CommandLine) -> None:
    plait.run("queue", "create", "peek")
    plait.run("publish", "peek", "--from", "-", given=b"a\nb\n")
    assert plait.run("consume", "peek", "--no-ack") == "a\nb\n"
    assert plait.run("consume", "peek") == "a\nb\n"


@pytest.mark.verify
def test_a_queue_is_peeked_and_searched_without_being_touched(plait: CommandLine) -> None:
    plait.run("queue", "create", "peeked")
    plait.run("publish", "peeked", "one", "--header", "trace=7")
    plait.run("publish", "peeked", "two", "--priority", "5")
    plait.run("publish", "peeked", "three", "--delay", "1h")
    head, *rows = plait.run("queue", "peek", "peeked").splitlines()
    assert head.split()[:4] == ["PARTITION", "OFFSET", "PUBLISHED", "STATE"]
    assert [(row.split()[3], row.split()[-1]) for row in rows] == [
        ("ready", "one"),
        ("ready", "two"),
        ("delayed", "three"),
    ]
    assert plait.run("queue", "peek", "peeked", "--next", "--max", "1").splitlines()[1].endswith("two")
    found = plait.json("queue", "peek", "peeked", "--header", "trace=7", "--since", "10m")
    assert isinstance(found, dict)
    assert [(each["value"], each["deliveries"]) for each in found["messages"]] == [("one", 0)]
    assert "no matching messages" in plait.run("queue", "peek", "peeked", "--until", "10m")
    assert plait.run("queue", "trace", "peeked", "2").startswith("message 2 of peeked, partition 0: delayed\nTIME")
    assert "[not_found]" in plait.run("queue", "trace", "peeked", "3", code=1)
    assert plait.run("queue", "pending", "peeked") == "no leased messages\n"
    assert plait.json("queue", "pending", "peeked", "--idle", "5m") == {"pending": [], "after": None}


def test_settings_of_a_queue_are_shown_as_they_were_given(plait: CommandLine) -> None:
    flags = ("--max-backlog-records", "5", "--overflow", "drop-oldest", "--setting", "max-publish-records-per-s=9")
    plait.run("queue", "create", "bounded", *flags, "--setting", "lease_ms=30s")
    shown = plait.run("queue", "describe", "bounded")
    for row in ("max_backlog_records 5", "overflow drop-oldest", "max_publish_records_per_s 9", "lease_ms 30s"):
        assert row in [" ".join(line.split()) for line in shown.splitlines()]
    assert "[already_exists]" in plait.run("queue", "create", "bounded", "--lease", "5s", code=1)


def test_publish_with_delivery_options(plait: CommandLine) -> None:
    plait.run("queue", "create", "asking-dead")
    flags = ("--delay", "0s", "--message-ttl", "1h", "--expired", "dead-letter", "--dead-letter", "asking-dead")
    plait.run("queue", "create", "asking", *flags, "--dedup-window", "10m", "--max-deliveries", "3")
    shown = " ".join(plait.run("queue", "describe", "asking").split())
    for row in ("message_ttl_ms 1h", "expired dead-letter", "dedup_window_ms 10m", "max_deliveries 3"):
        assert row in shown
    plait.run("publish", "asking", "much later", "--delay", "1h")
    plait.run("publish", "asking", "low", "--group", "g", "--dedup-id", "one")
    plait.run("publish", "asking", "again", "--dedup-id", "one")
    plait.run("publish", "asking", "high", "--priority", "9", "--ttl", "30m")
    assert plait.run("consume", "asking", "--max", "2").split() == ["high", "low"]
    assert "from 0 to 9" in plait.run("publish", "asking", "x", "--priority", "12", code=2)


@pytest.mark.verify
def test_dead_letters_that_wait_for_their_queue_are_shown_with_the_reason(plait: CommandLine) -> None:
    flags = ("--message-ttl", "0s", "--expired", "dead-letter", "--dead-letter", "not-yet")
    plait.run("--namespace", "mine", "queue", "create", "gives-up", *flags)
    plait.run("--namespace", "mine", "publish", "gives-up", "one")
    shown = ""
    for _ in range(50):  # each takes a while
        if "held up" in shown:
            break
        shown = plait.run("--namespace", "mine", "queue", "describe", "gives-up")
    assert "\n1 dead letter in flight to not-yet, blocked: there is no topic or queue 'not-yet'" in shown
    found = plait.json("--namespace", "mine", "queue", "describe", "gives-up")
    assert isinstance(found, dict)
    [partition] = found["partitions_detail"]
    assert (partition["backlog_records"], partition["dead_letters"]) == (0, 1)
    assert partition["dead_letters_problem"].startswith("there is no topic or queue 'not-yet'")


def test_publish_with_time_and_reply_options(plait: CommandLine) -> None:
    plait.run("queue", "create", "timed")
    plait.run("publish", "timed", "later", "--deliver-at", "2100-01-01T00:00:00Z")
    plait.run("publish", "timed", "over", "--expires-at", "2001-01-01")
    plait.run("publish", "timed", "asked", "--correlation-id", "q-1", "--reply-to", "answers")
    found = plait.json("queue", "peek", "timed")
    assert isinstance(found, dict)
    later, asked = found["messages"]
    assert (later["value"], later["until_ms"]) == ("later", 4_102_444_800_000)
    assert asked["headers"] == {"plait.correlation-id": "q-1", "plait.reply-to": "answers"}


@pytest.mark.verify
def test_consume_exits_when_no_message_is_available(plait: CommandLine) -> None:
    plait.run("queue", "create", "resting")
    plait.run("publish", "resting", "later", "--delay", "1h")
    plait.run("publish", "resting", "now")
    assert plait.run("consume", "resting") == "now\n"
    plait.run("publish", "resting", "more")
    plait.run("queue", "pause", "resting")
    assert plait.run("consume", "resting") == ""
    assert "queue resting is paused" in plait.aside


@pytest.mark.verify
def test_consume_rejects_flags_of_the_other_kind(plait: CommandLine) -> None:
    plait.run("queue", "create", "picked")
    plait.run("publish", "picked", "one")
    for flags in (["--header", "kind=book"], ["--pattern", "a.*"], ["--from", "end"], ["--subscription", "s"]):
        said = plait.run("consume", "picked", *flags, code=1)
        assert f"picked is a queue, which does not support {flags[0]}; nothing was consumed [wrong_kind]" in said
    assert plait.run("consume", "picked") == "one\n"
    plait.run("topic", "create", "unpicked")
    assert "does not support --priority, --exclusive" in plait.run(
        "consume", "unpicked", "--priority", "3", "--exclusive", code=1
    )


def test_transactions_are_listed_described_and_aborted(plait: CommandLine) -> None:
    plait.run("topic", "create", "invoices")
    with (
        connect(plait.server) as client,
        suppress(TransactionAborted),
        client.transaction("worker-1", timeout_s=600) as transaction,
    ):
        transaction.publish(client.topic("invoices"), b"x" * 300_000)
        transaction.publish(client.topic("invoices"), b"never")
        (found,) = plait.json("transaction", "list")
        assert (found["name"], found["state"]) == ("worker-1", "ongoing")
        assert "invoices/0" in plait.run("transaction", "list")
        assert "aborted" in plait.run("transaction", "abort", "worker-1")
    assert plait.json("transaction", "list") == []
    shown = plait.json("transaction", "describe", "worker-1")
    assert isinstance(shown, dict)
    assert shown["state"] == "aborted"
    assert plait.run("consume", "invoices") == ""
    assert "not_found" in plait.run("transaction", "describe", "worker-2", code=1)


def test_a_compacted_topic_and_its_tombstones(plait: CommandLine) -> None:
    plait.run(
        "topic", "create", "prices", "--cleanup", "compact,delete", "--tombstone", "2h", "--compact-lag", "1h"
    )
    shown = " ".join(plait.run("topic", "describe", "prices").split())
    for row in ("cleanup compact,delete", "tombstone_ms 2h", "compact_lag_ms 1h"):
        assert row in shown
    plait.run("publish", "prices", "10", "--key", "apples")
    plait.run("publish", "prices", "--tombstone", "--key", "apples")
    assert "has no key" in plait.run("publish", "prices", "10", code=1)
    assert "--tombstone requires --key" in plait.run("publish", "prices", "--tombstone", code=2)
    lines = [json.loads(line) for line in plait.run("consume", "prices", "--json").splitlines()]
    assert [(line["key"], line["value"]) for line in lines] == [("apples", "10"), ("apples", None)]


@pytest.mark.verify
def test_topic_replay_and_subscription_resume(plait: CommandLine) -> None:
    plait.run("topic", "create", "events", "--retention", "none")
    plait.run("publish", "events", "--from", "-", given=b"a\nb\nc\n")
    assert plait.run("consume", "events") == "a\nb\nc\n"
    assert plait.run("consume", "events", "--from", "1", "--max", "1") == "b\n"
    assert plait.run("consume", "events", "--from", "end") == ""
    assert plait.run("consume", "events", "--from", "2000-01-01T00:00:00Z", "--max", "1") == "a\n"
    assert plait.run("consume", "events", "--subscription", "s", "--max", "2") == "a\nb\n"
    assert plait.run("consume", "events", "--subscription", "s", "--no-ack") == "c\n"
    assert plait.run("consume", "events", "--subscription", "s") == "c\n"
    assert plait.run("consume", "events", "--subscription", "s") == ""
    found = plait.json("topic", "describe", "events")
    assert isinstance(found, dict)
    assert found["settings"]["retention_ms"] is None
    assert [each["subscription"] for each in found["subscriptions"]] == ["s"]


@pytest.mark.verify
def test_subscription_create_consume_seek_and_delete(plait: CommandLine) -> None:
    plait.run("topic", "create", "orders.log")
    plait.run("queue", "create", "orders.failed")
    assert "create one with" in plait.run("subscription", "list", "orders.log")
    for value, key in (("a", "orders.eu"), ("b", "orders.us"), ("c", "orders.eu")):
        plait.run("publish", "orders.log", value, "--key", key)
    options = ("--max-deliveries", "3", "--dead-letter", "orders.failed", "--pattern", "*.eu")
    assert "is ready" in plait.run("subscription", "create", "orders.log", "europe", *options)
    assert plait.run("consume", "orders.log", "--subscription", "europe", "--shared") == "a\nc\n"
    assert plait.run("consume", "orders.log", "--subscription", "europe", "--shared") == ""
    assert plait.run("consume", "orders.log", "--pattern", "#.us") == "b\n"
    assert plait.run("consume", "orders.log", "--subscription", "read", "--pattern", "#.us") == "b\n"
    assert "1" in plait.run("subscription", "seek", "orders.log", "europe", "1")
    assert plait.run("consume", "orders.log", "--subscription", "europe", "--shared") == "c\n"
    assert "message 0 of orders.log, partition 0: acked" in plait.run(
        "subscription", "trace", "orders.log", "europe", "0"
    )
    assert plait.run("subscription", "pending", "orders.log", "europe") == "no leased messages\n"
    assert "0 messages requeued" in plait.run("subscription", "claim", "orders.log", "europe", "--idle", "1m")
    assert "[not_found]" in plait.run("subscription", "claim", "orders.log", "nobody", "--idle", "1m", code=1)
    listed = plait.run("subscription", "list", "orders.log")
    assert [line.split()[:3] for line in listed.splitlines()[1:]] == [
        ["read", "stream", "0"],
        ["europe", "shared", "0"],
    ]
    assert "deleted" in plait.run("subscription", "delete", "orders.log", "read")
    assert "deleted" in plait.run("subscription", "delete", "orders.log", "europe")
    assert "[not_found]" in plait.run("subscription", "seek", "orders.log", "europe", "end", code=1)
    assert "--subscription" in plait.run("consume", "orders.log", "--shared", code=2)
    shared = ("--subscription", "ephemeral", "--shared", "--ephemeral")
    assert plait.run("consume", "orders.log", *shared, "--max", "1") == "a\n"
    assert "ephemeral" not in plait.run("subscription", "list", "orders.log")


def test_active_group_is_listed_and_described(plait: CommandLine) -> None:
    plait.run("topic", "create", "shared", "--partitions", "2")
    plait.run("publish", "shared", "one")
    command = [
        sys.executable,
        "-m",
        "plait",
        "consume",
        "shared",
        "--subscription",
        "billing",
        "--group",
        "-n",
        "2",
    ]
    reader = subprocess.Popen(command, stdout=subprocess.PIPE, env=environment(PLAIT_SERVER=plait.server))
    try:
        assert reader.stdout is not None
        assert reader.stdout.readline() == b"one\n"
        assert plait.json("group", "list") == [{"members": 1, "name": "billing", "topics": ["shared"]}]
        found = plait.json("group", "describe", "billing")
        assert isinstance(found, dict)
        (member,) = found["members"]
        assert [each["member"] for each in found["topics"][0]["partitions"]] == [member["member"]] * 2
        assert "shared" in plait.run("group", "describe", "billing")
        plait.run("publish", "shared", "two")
        assert reader.stdout.readline() == b"two\n"
        assert reader.wait(COMMAND_S) == 0
    finally:
        reader.kill()
    assert plait.json("group", "list") == []
    assert "no group" in plait.run("group", "describe", "billing", code=1)
    plait.run("consume", "shared", "--group", code=2)


@pytest.mark.verify
def test_json_output_can_be_republished(plait: CommandLine) -> None:
    plait.run("queue", "create", "first")
    plait.run("queue", "create", "second")
    line = (
        b'{"value_base64": "/w==", "key": "k", "headers": {"h": "v"}, "timestamp_ms": 5}\n\n{"value": {"a": 1}}\n'
    )
    assert "published 2 messages" in plait.run("publish", "first", "--from", "-", "--ndjson", given=line)
    printed = plait.run("consume", "first", "--json")
    plait.run("publish", "second", "--from", "-", "--ndjson", given=printed.encode())
    again = [json.loads(text) for text in plait.run("consume", "second", "--json").splitlines()]
    assert again[0]["value_base64"] == "/w=="
    assert (again[0]["key"], again[0]["headers"], again[0]["timestamp_ms"]) == ("k", {"h": "v"}, 5)
    assert again[1]["value"] == '{"a":1}'


def test_invalid_line_is_reported_and_earlier_lines_are_published(plait: CommandLine) -> None:
    plait.run("queue", "create", "broken-lines")
    said = plait.run(
        "publish", "broken-lines", "--from", "-", "--ndjson", given=b'{"value": "x"}\nnot json\n', code=1
    )
    assert "line 2 is not JSON" in said
    assert plait.run("consume", "broken-lines") == "x\n"


def test_a_file_is_published_line_by_line(plait: CommandLine) -> None:
    plait.run("topic", "create", "quakes", "--partitions", "2")
    found = plait.json("publish", "quakes", "--from", str(ROOT / "examples/data/earthquakes.ndjson"))
    assert isinstance(found, dict)
    assert found["published"] == 1707
    assert plait.run("consume", "quakes").count("\n") == 1707


def test_queue_and_topic_commands_reject_the_other_kind(plait: CommandLine) -> None:
    plait.run("topic", "create", "a-topic")
    assert "a-topic is a topic, not a queue" in plait.run("queue", "delete", "a-topic", code=1)
    assert "[wrong_kind]" in plait.run("queue", "describe", "a-topic", code=1)
    plait.run("topic", "delete", "a-topic")


def test_namespaces_do_not_see_each_other(plait: CommandLine) -> None:
    plait.run("--namespace", "mine", "queue", "create", "secret")
    assert plait.json("--namespace", "mine", "queue", "list")
    assert plait.json("--namespace", "yours", "queue", "list") == []


def test_timeout_exits_with_4(plait: CommandLine) -> None:
    plait.run("queue", "create", "empty")
    assert "--timeout" in plait.run("consume", "empty", "--follow", "--timeout", "0.5", code=4)


@pytest.mark.verify
def test_closed_output_pipe_leaves_remaining_messages_queued(plait: CommandLine) -> None:
    plait.run("queue", "create", "piped")
    plait.run("publish", "piped", "--from", "-", given=b"".join(b"%06d\n" % number for number in range(30_000)))
    command = [sys.executable, "-m", "plait", "consume", "piped"]
    process = subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment(PLAIT_SERVER=plait.server)
    )
    assert process.stdout is not None
    assert process.stderr is not None
    assert process.stdout.readline() == b"000000\n"
    process.stdout.close()
    assert process.stderr.read() == b""
    process.stderr.close()
    assert process.wait(COMMAND_S) == 0
    rest = plait.run("consume", "piped").splitlines()
    assert rest[-1] == "029999"
    assert "000000" not in rest


@pytest.mark.verify
@pytest.mark.parametrize(
    ("kind", "flags"), [("queue", ""), ("topic", "--subscription s"), ("topic", "--subscription s --shared")]
)
def test_consume_into_head_acknowledges_only_what_head_printed(plait: CommandLine, kind, flags) -> None:
    name = f"head-{len(flags)}"
    lines = [f"{number:03}" for number in range(300)]
    plait.run(kind, "create", name)
    plait.run("publish", name, "--from", "-", given="\n".join(lines).encode())

    command = f"{sys.executable} -m plait consume {name} {flags} | head -3"
    variables = environment(PLAIT_SERVER=plait.server)
    printed = subprocess.check_output(command, shell=True, env=variables, text=True, timeout=COMMAND_S)

    assert printed.split() == lines[:3]
    assert sorted(plait.run("consume", name, *flags.split()).split()) == lines[3:]


@pytest.mark.parametrize("unbuffered", ["1", ""])
@pytest.mark.parametrize(
    ("arguments", "code"), [(["queue", "describe", "missing"], 1), (["cluster", "status"], 0)]
)
def test_a_closed_output_pipe_changes_no_exit_code(plait: CommandLine, arguments, code, unbuffered) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    variables = environment(PLAIT_SERVER=plait.server, PYTHONUNBUFFERED=unbuffered)
    done = subprocess.run(
        [sys.executable, "-m", "plait", *arguments], stdout=writing, stderr=writing, env=variables
    )
    os.close(writing)
    assert done.returncode == code


def test_ctrl_c_exits_silently_with_130(plait: CommandLine) -> None:
    plait.run("queue", "create", "followed")
    plait.run("publish", "followed", "x")
    process = subprocess.Popen(
        [sys.executable, "-m", "plait", "consume", "followed", "--follow"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=environment(PLAIT_SERVER=plait.server),
    )
    assert process.stdout is not None
    assert process.stdout.readline() == b"x\n"
    process.send_signal(signal.SIGINT)
    _, said = process.communicate(timeout=COMMAND_S)
    assert (process.returncode, said) == (130, b"")


def serve(*flags: str) -> subprocess.CompletedProcess[str]:
    """A broker that is not expected to start."""
    command = [sys.executable, "-m", "plait", "serve", *flags]
    return subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_S, env=environment())


def test_address_in_use_gives_one_line_error(broker: BrokerProcess, tmp_path: Path) -> None:
    done = serve("--native", broker.address, "--data", str(tmp_path / "data"))
    assert done.returncode == 1
    assert (
        f"plait: {broker.address} is in use by another program; choose another address with --native"
        in done.stderr
    )
    assert "Traceback" not in done.stderr


def test_locked_data_directory_gives_one_line_error(broker: BrokerProcess) -> None:
    done = serve("--native", "127.0.0.1:0", "--data", str(broker.folder / "data"))
    assert done.returncode == 1
    assert "another process has this data directory open" in done.stderr
    assert "Traceback" not in done.stderr


def test_unwritable_ready_file_is_named(tmp_path: Path) -> None:
    file = tmp_path / "missing" / "ready.json"
    done = serve(
        "--native",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
        "--data",
        str(tmp_path / "data"),
        "--ready-file",
        str(file),
    )
    assert done.returncode == 1
    assert f"cannot write {file}: No such file or directory; choose another path with --ready-file" in done.stderr


def test_uncreatable_data_directory_gives_one_line_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    done = serve("--native", "127.0.0.1:0", "--data", str(tmp_path / "file" / "data"))
    assert done.returncode == 1
    assert done.stderr.startswith("plait: cannot use ")
    assert done.stderr.count("\n") == 1


def test_ready_file_lists_addresses_and_is_removed_on_exit(tmp_path: Path) -> None:
    broker = BrokerProcess(tmp_path)
    broker.start()
    found = json.loads((tmp_path / "ready.json").read_text())
    assert found["pid"] == broker.pid
    assert found["native"] == broker.address
    assert found["data"] == str(tmp_path / "data")
    broker.stop()
    assert f"native  {broker.address}" in broker.log_tail()  # the banner is printed after the file is written
    assert not (tmp_path / "ready.json").exists()


@pytest.mark.verify
@pytest.mark.parametrize("number", sampled([signal.SIGTERM, signal.SIGINT], [signal.SIGTERM]))
def test_signal_stops_broker_cleanly_and_keeps_data(number: signal.Signals, tmp_path: Path) -> None:
    broker = BrokerProcess(tmp_path, ["--log-format", "json"])
    broker.start()
    CommandLine(broker.address).run("queue", "create", "kept")
    CommandLine(broker.address).run("publish", "kept", "x")
    broker.stop(number)
    for line in broker.log_tail().splitlines():
        assert json.loads(line)["event"]
    with broker:
        assert CommandLine(broker.address).run("consume", "kept") == "x\n"


@pytest.mark.verify
def test_queue_purge_claim_and_redrive(plait: CommandLine) -> None:
    plait.run("queue", "create", "graves")
    plait.run("queue", "create", "acts", "--dead-letter", "graves", "--max-deliveries", "1")
    plait.run("publish", "acts", "one")
    for _ in range(2):
        assert plait.run("consume", "acts", "--no-ack") == "one\n"
    with connect(plait.server) as client:
        next(client.queue("acts").consume()).nack()
    assert "done, 1 message moved" in plait.run("queue", "redrive", "graves")
    assert plait.json("queue", "redrive", "graves", "--status") == {
        "state": "done",
        "moved": 1,
        "waiting": {},
        "stayed": {},
        "problem": "",
    }
    assert "queue acts: 0 messages requeued" in plait.run("queue", "claim", "acts", "--idle", "1m")
    assert "--yes" in plait.run("queue", "purge", "acts", code=2)
    assert plait.json("queue", "purge", "acts", "--yes") == {"purged": "acts", "records": 1}
