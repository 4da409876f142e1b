"""Archives with broker processes: checkpoints, restores to a time, standbys and `plait serve --archive`."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from functools import partial
from urllib.request import urlopen

import pytest

import plait
from node.monitoring.collector import SCRAPE_INTERVAL_MS
from plait.wire.backup.operations import PutPage, PutTopic
from plait.wire.errors import StorageFull
from tests.integration.amqp.broker import ROOT, wait_until
from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.backup import scenario
from tests.integration.backup.backup_helpers import FIXTURE, archiver_busy_s, before_operation
from tests.integration.backup.minio import Minio
from tests.integration.backup.scenario import Node, running_nodes
from tests.integration.clusters import free_port
from tests.integration.http.client import Api
from tests.integration.kafka.broker import running
from tests.sampling import sampled


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("source") / "nodes", 1) as cluster:
        yield cluster


@pytest.fixture
def client(source):
    with source.native() as client:
        yield client
        for each in client.list():
            client.delete(each.name)


@pytest.fixture
def url(tmp_path):
    return (tmp_path / "an archive").as_uri()


@pytest.fixture
def write(cli, source, url):
    return lambda *flags: json.loads(cli("backup", url, "--json", *flags, server=source))


@pytest.fixture
def restore(cli, source, url):
    return partial(cli, "restore", url, server=source)


@pytest.fixture
def key(tmp_path):
    (tmp_path / "key").write_text("0123456789abcdef" * 2 + "\n")
    return tmp_path / "key"


def values(client, name):
    return [each.value for each in client.queue(name, create=False).peek()]


def fail():
    raise StorageFull("a node's disk is full")


@contextmanager
def command(node, *arguments):
    line = [sys.executable, "-m", "plait", *arguments, "--server", node.ready["native"]]
    with subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def archive_of(client):
    return next(iter(client.cluster_status()["archives"]), {"checkpoint": 0, "error": ""})


def wait_for_checkpoint(client):
    """Wait for one that began after this call."""
    before = archive_of(client)["checkpoint"]
    wait_until(lambda: archive_of(client)["checkpoint"] > before + 1)


@pytest.mark.verify
def test_a_checkpoint_that_expires_during_a_restore_is_not_called_damage(
    client, write, restore, tmp_path, monkeypatch
):
    client.queue("jobs").publish(b"one")
    write()
    before_operation(monkeypatch, PutTopic, 1, lambda: [each.unlink() for each in tmp_path.rglob("0000000001*")])
    error = restore("--only", "jobs", "--as", "copy", code=1)
    assert (
        "checkpoint 1 expired during the restore; delete copy, which it was loading, and choose another" in error
    )
    client.delete("copy")
    write()
    restore("--only", "jobs", "--as", "copy")
    assert values(client, "copy") == [b"one"]


@pytest.mark.verify
def test_purge_is_undone_and_nothing_is_overwritten(client, write, restore, cli, url, monkeypatch):
    exchange, queue = client.exchange("in", "fanout"), client.queue("jobs")
    exchange.bind("jobs")
    queue.publish(b"one")
    first = write()
    queue.purge()
    write()
    assert [each["messages"] for each in json.loads(cli("backup", url, "--list", "--json"))] == [1, 0]
    assert "the oldest is of" in restore("--only", "jobs", "--at", "1h", code=1)
    assert "has no queue or topic 'typo'" in restore("--only", "typo", code=1)
    assert "never overwrites" in restore("--only", "jobs", "--at", first["time"], code=1)

    before_operation(monkeypatch, PutPage, 1, fail)
    assert "run it again" in restore("--only", "jobs", "--as", "copy", "--at", first["time"], code=1)
    assert "restoring" in str(client.diagnose("copy"))
    write()
    assert json.loads(restore("--check", "--only", "*", "--json"))["only"] == {"jobs": 0}
    assert "in the future" in restore("--only", "jobs", "--as", "copy", "--at", "2999-01-01", code=1)
    assert "continue with --checkpoint 1" in restore("--only", "jobs", "--as", "copy", "--at", "now", code=1)
    assert "resumed" in restore("--only", "jobs", "--as", "copy", "--at", first["time"])
    assert "never overwrites" in restore("--only", "jobs", "--as", "copy", "--checkpoint", 1, code=1)
    write()
    assert json.loads(restore("--check", "--only", "*", "--json"))["only"] == {"jobs": 0, "copy": 1}
    client.delete("jobs")
    restore("--only", "jobs", "--checkpoint", 1)
    exchange.publish(b"two")
    assert (values(client, "copy"), values(client, "jobs")) == ([b"one"], [b"one", b"two"])


@pytest.mark.parametrize("host", sampled(["shop", "prod.eu", "/app"], quick=["/app"]))
def test_deleted_virtual_host_comes_back(tmp_path, source, client, write, restore, cli, host):
    queues = [{"vhost": host, "name": name, "durable": True} for name in ("orders", "other")]
    (file := tmp_path / "host.json").write_text(json.dumps({"vhosts": [{"name": host}], "queues": queues}))
    cli("import", "rabbitmq", file, server=source)
    namespace = client.list()[0].name.partition(".")[0]
    with source.native(namespace=namespace) as shop:
        shop.queue("orders").publish(b"old")
        shop.exchange("in", "fanout").bind("orders")
    write()
    cli("namespace", "delete", namespace, "--force", server=source)
    assert json.loads(restore("--check", "--only", "*rders", "--json"))["only"] == {f"{namespace}.orders": 1}
    restore("--only", f"{host}.other", warning="still lacks the binding from 'in'")
    restore("--only", f"{host}.orders", "--as", f"{host}.copy")
    assert f"{namespace}.copy" in cli("restore", "--resume-expiry", "--only", f"{host}.copy", server=source)
    assert "1 message, 1 queue" in restore("--only", f"{host}.*")
    with source.native(namespace=namespace) as shop:
        shop.exchange("in", "fanout").publish(b"new")
        assert values(shop, "orders") == [b"old", b"new"]
        assert values(shop, "copy") == [b"old"]


def test_live_string_is_not_replaced(source, client, write, restore):
    with source.nodes[0].redis() as redis:
        redis.xadd("key", {"a": "b"})
        client.queue("jobs").publish(b"one")
        write()
        client.delete("jobs")
        redis.set("key", "live")
        restore("--only", "jobs", "--only", "key")
        assert values(client, "jobs") == [b"one"]
        assert "Redis string" in restore("--only", "key", code=1)
        assert redis.getdel("key") == b"live"


@pytest.mark.parametrize(
    ("endpoint", "advice"),
    [
        ("127.0.0.1:{}", "must begin with http"),
        ("http://127.0.0.1:{} ", "AWS_ENDPOINT_URL has a space"),
        ("http://127.0.0.1:{}", "no answer from"),
    ],
)
def test_wrong_endpoint_is_explained(cli, monkeypatch, endpoint, advice):
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "dummy")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint.format(free_port()))
    assert advice in cli("restore", "s3://bucket", "--check", code=1)


def test_one_queue_comes_from_format_1(source, client, cli):
    sections = json.loads((FIXTURE / "manifest.json").read_text())["partitions"]
    name = next(each["name"] for each in sections if each["messages"])
    done = json.loads(cli("restore", FIXTURE, "--only", name, "--as", "old", "--json", server=source))
    assert done["expiry_paused"] == [each.name for each in client.list()] == ["old"]


@pytest.mark.verify
def test_nothing_expires_until_the_operator_says_so(tmp_path, source, client, write, cli, url):
    client.queue("ttl").publish(b"x", ttl_s=600)
    client.queue("aged", max_age_ms=600_000).publish(b"x")
    client.topic("log", retention_ms=600_000).publish(b"x")
    with source.nodes[0].redis() as redis:
        redis.xadd("stream", {"a": "b"})
        redis.expire("stream", 600)
    write()
    with running(node := Node(tmp_path / "new", "--testing")), node.native() as new, node.redis() as redis:
        move_clock(node, 3_600)
        assert "--resume-expiry" in cli("restore", url, server=node.ready["native"])
        move_clock(node, 3_600)

        def remaining():
            queues = [new.queue(name).backlog().records for name in ("ttl", "aged")]
            return [*queues, len(list(new.topic("log").read(to_end=True))), redis.xlen("stream")]

        assert (remaining(), values(new, "ttl")) == ([1, 1, 1, 1], [b"x"])
        (message,) = new.queue("ttl").receive()
        message.nack()
        assert "paused expiry: 4" in cli("cluster", "status", server=node.ready["native"])
        cli("restore", "--resume-expiry", "--only", "ttl", server=node.ready["native"])
        wait_until(lambda: remaining() == [0, 1, 1, 1])
        cli("restore", "--resume-expiry", server=node.ready["native"])
        wait_until(lambda: not any(remaining()))


def move_clock(node, seconds):
    Api(node.ready["http"]).post("testing/time", ms=seconds * 1_000)


@pytest.mark.verify
def test_damage_is_named_and_mended(tmp_path, client, write, restore, cli, url):
    client.queue("jobs").publish(value := os.urandom(100_000))
    write()
    files = sorted((tmp_path / "an archive").glob("*/*/*"), key=lambda each: each.stat().st_size)
    assert len(files) == 3
    for path in files:
        assert path.stat().st_mode & 0o077 == 0
        data, half = path.read_bytes(), path.stat().st_size // 2
        for damaged in (data[:half], data[:half] + bytes([data[half] ^ 1]) + data[half + 1 :], b""):
            path.write_bytes(damaged)
            assert path.name in cli("restore", url, "--check", code=1)
            assert path.name in restore("--only", "jobs", "--as", "copy", code=1)
        path.write_bytes(data)
    files[-1].unlink()
    assert f"{files[-1].name} is missing" in cli("restore", url, "--check", code=1)
    write()
    restore("--only", "jobs", "--as", "copy")
    assert values(client, "copy") == [value]


def test_damaged_checkpoint_is_never_skipped(tmp_path, write, cli, url):
    times = [write()["time"] for _ in range(3)]
    (path,) = tmp_path.glob("*/*/checkpoints/*2")
    for damage in (partial(path.write_bytes, b"?"), path.unlink):
        damage()
        assert path.name in cli("restore", url, "--check", "--at", times[1], code=1)
        assert path.name in cli("backup", url, "--list", code=1)
        assert "checkpoint 1 " in cli("restore", url, "--check", "--at", times[0])
        assert "checkpoint 3 " in cli("restore", url, "--check", "--at", "now")


def test_encrypted_archive_needs_its_key(tmp_path, source, client, write, cli, url, key):
    client.queue("jobs").publish(secret := os.urandom(100))
    write("--key-file", key)
    assert not any(secret in each.read_bytes() for each in tmp_path.glob("*/*/*/*"))
    assert "is encrypted" in cli("restore", url, "--check", code=1)
    assert "is encrypted" in cli("backup", url, "--follow", server=source, code=1)
    text = key.read_text().strip()
    for encoding in ("utf-8-sig", "utf-16"):
        key.write_bytes(f"{text}\r\n".encode(encoding))
        assert "1 message" in cli("restore", url, "--check", "--key-file", key)
    for text, problem in (("x" * 32, "another key"), ("short", "openssl rand")):
        key.write_text(text)
        assert problem in cli("restore", url, "--check", "--key-file", key, code=1)


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("backup folder --follow", "pass a URL: file:///"),
        ("backup file://folder", "three slashes"),
        ("backup s3://user:secret@bucket", "no login"),
        ("backup s3:///prefix", "lacks a bucket"),
        ("backup s3:/bucket/a", "BUCKET/PREFIX"),
        ("backup ftp://host/a", "gs://"),
        ("backup file:///a --interval 1m", "needs --follow"),
        ("backup file:///a --follow --interval 1ms", "from 100ms"),
        ("restore", "pass a backup"),
        ("restore folder --at 1m", "only an archive"),
        ("restore file:///a --at noon", "such as 15m"),
        ("restore file:///a --as b", "needs --only"),
        ("restore file:///a --into b", "one --only"),
        ("restore file:///a --only a --as b --into c", "combine it only"),
        ("restore file:///a --follow --only b", "omit --at"),
    ],
)
def test_usage_errors_say_what_to_do(cli, line, advice):
    assert advice in cli(*line.split(), code=2)


def test_second_writer_fences_the_first(source, client, cli, url):
    with command(source.nodes[0], "backup", "--follow", url, "--interval", "100ms") as first:
        assert "wrote checkpoint 1 " in first.stdout.readline()
        first.send_signal(signal.SIGSTOP)
        cli("backup", url, server=source)
        first.send_signal(signal.SIGCONT)
        assert "[archive_fenced]" in first.stdout.read()
    assert "verified" in cli("restore", url, "--check")
    assert f"archive {url}: checkpoint" in cli("cluster", "status", server=source)
    cli("backup", url, "--forget", server=source)
    assert url not in cli("cluster", "status", server=source)


@pytest.mark.verify
@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.verify)])
def test_standby_follows_changes_and_is_promoted(tmp_path, cli, url, monkeypatch, nodes):
    with running_nodes(tmp_path / "old", nodes) as old, running_nodes(tmp_path / "new", nodes) as new:
        with old.native() as client:
            for name in ("deleted", "recreated", "drained"):
                client.queue(name).publish(b"old")
            cli("backup", url, server=old)
            assert "not a standby" in cli("restore", url, "--promote", server=new, code=1)
            with command(new.nodes[0], "restore", url, "--follow") as follower:
                assert "loaded checkpoint 1 " in follower.stdout.readline()
                client.delete("deleted")
                client.delete("recreated")
                client.queue("drained").purge()
                client.resize("drained", partitions=2)
                for name in ("recreated", "drained"):
                    client.queue(name).publish(b"new", partition=0)
                cli("backup", url, server=old)
                assert "loaded checkpoint 2 " in follower.stdout.readline()
                with new.native(deadline_s=1) as early, pytest.raises(plait.PlaitError, match="being restored"):
                    early.queue("drained").publish(b"early")
                assert "--promote" in cli("restore", url, server=new, code=1)
                scenario.populate(old.nodes[0])
                cli("backup", url, server=old)
                before_operation(monkeypatch, PutPage, 3, fail)
                cli("restore", url, "--promote", server=new, code=1)
                cli("backup", url, server=old)
                assert "resumed and restored checkpoint 3 " in cli("restore", url, "--promote", server=new)
                assert follower.wait(60) == 0
        with new.native() as client:
            assert values(client, "recreated") == values(client, "drained") == [b"new"]
            assert not client.cluster_status()["archives"]
            for name in ("recreated", "drained"):
                client.delete(name)
        cli("restore", "--resume-expiry", server=new)
        scenario.check(new.nodes[-1])


def archiver_pids(node):
    return list(map(int, re.findall(r"archiver started.*?pid\W+(\d+)", node.log.read_text())))


def is_archiver_idle(node):
    before_s = archiver_busy_s(node.ready["http"])
    time.sleep(SCRAPE_INTERVAL_MS / 1_000)  # the page is cached
    return archiver_busy_s(node.ready["http"]) == before_s


@pytest.mark.verify
def test_broker_archives_itself_despite_logins_and_failures(tmp_path, cli, url, key):
    flags = "--archive", url, "--archive-interval", "1s", "--archive-key-file", str(key)
    (tmp_path / "an archive").touch()
    with (
        running(node := Node(tmp_path / "node", *flags, *password_flags(tmp_path))),
        node.native(**ADMIN) as client,
    ):
        client.queue("jobs").publish(b"x")
        wait_until(lambda: "Not a directory" in archive_of(client)["error"])
        os.kill(archiver_pids(node)[0], signal.SIGKILL)
        (tmp_path / "an archive").unlink()
        wait_for_checkpoint(client)
        with urlopen(f"http://{node.ready['http']}/metrics") as page:
            assert f'plait_archive_late{{archive="{url}",role="archive"}} 0' in page.read().decode()
        wait_until(lambda: archiver_busy_s(node.ready["http"]) > 0)
        wait_until(lambda: is_archiver_idle(node))
    assert "1 message" in cli("restore", url, "--check", "--key-file", key)


@pytest.mark.verify
@pytest.mark.skipif(not shutil.which("micromamba"), reason="MinIO is installed with micromamba")
def test_three_nodes_archive_to_minio_one_at_a_time(tmp_path, cli, monkeypatch):
    with Minio(tmp_path / "minio") as minio:
        for name, value in minio.variables.items():
            monkeypatch.setenv(name, value)
        flags = "--archive", minio.url, "--archive-interval", "1s", "--archive-keep", "3s"
        with running_nodes(tmp_path / "old", 3, *flags) as old, old.nodes[2].native() as client:
            scenario.populate(old.nodes[0])
            wait_for_checkpoint(client)
            minio.kill()
            wait_until(lambda: minio.url in archive_of(client)["error"])
            minio.start()
            first, second, _ = old.nodes
            assert archiver_pids(first)
            first.kill()
            wait_for_checkpoint(client)
            assert archiver_pids(second)
            wait_until(lambda: json.loads(cli("backup", minio.url, "--list", "--json"))[0]["checkpoint"] > 1)
        with running_nodes(tmp_path / "new", 1, *flags) as new, new.native() as client:
            wait_for_checkpoint(client)
            assert "several clusters" in cli("restore", minio.url, "--check", code=1)
            cli("restore", minio.url, "--no-pause-expiry", server=new)
            scenario.check(new.nodes[0])
        assert "does not exist (NoSuchBucket)" in cli("restore", "s3://absent", "--check", code=1)


@pytest.mark.verify
def test_example_undoes_a_purge():
    output = subprocess.check_output([sys.executable, ROOT / "examples/undo_purge.py"], text=True)
    assert output.endswith("orders has 1000 messages again\n")
