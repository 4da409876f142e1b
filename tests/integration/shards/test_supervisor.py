"""The supervisor: one set of addresses, restarts, signals and limits."""

from __future__ import annotations

import os
import re
import signal
import socket

import pytest

import plait.blocking
from plait.config.settings import parse_address
from tests.chaos.boxes import is_running, reserve_ports
from tests.integration.clusters import WAIT_S, free_port
from tests.integration.secured import Authority, peer_flags
from tests.integration.shards.hosts import until


@pytest.mark.verify
def test_a_host_has_one_ready_file_log_status_and_metrics_page(new_host):
    host = new_host().start(3)
    ready = host.ready
    assert (ready["pid"], ready["native"], ready["http"]) == (host.process.pid, host.native, host.http)
    assert len({host.native, *(each["native"] for each in ready["shards"])}) == 4
    until(lambda: host.events("started"))  # logged after the ready file is written
    assert len(host.events("started")) == 1
    assert {each["shard"] for each in host.events("listening")} == {0, 1, 2}

    (node,) = host.status()["nodes"]
    assert node["native"] == host.native
    assert [each["node"] for each in node["shards"]] == [each["node_id"] for each in ready["shards"]]
    assert node["leads"] == sum(each["leads"] for each in node["shards"])

    until(lambda: host.page("/readyz")[0] == 200)
    metrics = host.page("/metrics")[1]
    assert re.findall(r"^plait_ready\b.*", metrics, re.MULTILINE) == ["plait_ready 1"]
    assert re.findall(r'^plait_memory_bytes\{shard="(\d)"\}', metrics, re.MULTILINE) == ["0", "1", "2"]
    assert metrics.count("# TYPE plait_memory_bytes") == 1
    pids = host.pids
    host.stop()
    assert not any(map(is_running, pids))


@pytest.mark.verify
def test_a_crashed_shard_restarts_with_its_data_and_ports(new_host):
    host = new_host().start(2)
    values, addresses = host.fill("events", 40), [each["native"] for each in host.ready["shards"]]
    for number in (1, 0):
        pid = host.signal_shard(number, signal.SIGKILL)
        until(lambda: pid not in host.pids)  # noqa: B023 - called at once
        assert host.read("events") == values
    assert [each["native"] for each in host.ready["shards"]] == addresses
    assert [(each["shard"], each["signal"]) for each in host.events("shard exited")] == [
        (1, "Killed"),
        (0, "Killed"),
    ]


@pytest.mark.verify
def test_a_shard_that_cannot_start_is_retried_with_backoff_and_the_host_is_not_ready(new_host):
    host = new_host().start(2)
    values, wal = host.fill("events", 8), host.data / "shards/1/wal"
    pid = host.signal_shard(1, signal.SIGSTOP)
    wal.rename(wal.with_name("away"))
    os.kill(pid, signal.SIGKILL)
    until(lambda: len(host.events("shard exited")) >= 3)
    assert [each["restart_s"] for each in host.events("shard exited")][:3] == [0.1, 0.2, 0.4]
    status, body = host.page("/readyz")
    assert (status, body["reasons"]) == (503, ["shard 1: it is starting or does not respond"])
    assert host.page("/healthz")[0] == 200
    assert 'plait_shard_up{shard="1"} 0' in host.page("/metrics")[1]
    assert "shard 1: it is unreachable" in host.status()["nodes"][0]["not_ready"]
    wal.with_name("away").replace(wal)
    until(lambda: host.page("/readyz")[0] == 200)
    assert host.read("events") == values


@pytest.mark.verify
def test_a_hung_shard_is_restarted(new_host):
    host = new_host().start(2)
    values, pid = host.fill("events", 8), host.signal_shard(1, signal.SIGSTOP)
    until(lambda: pid not in host.pids, 3 * WAIT_S)
    assert [each["shard"] for each in host.events("shard is hung, and is killed")] == [1]
    assert host.read("events") == values


def test_killing_the_supervisor_leaves_no_process_and_loses_nothing(new_host):
    host = new_host().start(2)
    values, pids = host.fill("events", 20), host.pids
    host.signal_shard(1, signal.SIGSTOP)
    host.kill()
    assert not any(map(is_running, pids))
    assert host.start(2).read("events") == values


def test_ctrl_c_stops_all_shards_cleanly_and_a_second_one_at_once(new_host):
    host = new_host().start(2)
    os.killpg(host.process.pid, signal.SIGHUP)
    os.killpg(host.process.pid, signal.SIGINT)
    assert host.process.wait(WAIT_S) == 0
    assert not host.events("shard exited")

    pid = host.start(2).signal_shard(1, signal.SIGSTOP)
    os.killpg(host.process.pid, signal.SIGINT)
    until(lambda: not (host.data.parent / "ready.json").exists())
    os.killpg(host.process.pid, signal.SIGINT)
    assert host.process.wait(WAIT_S) == 130
    assert not is_running(pid)


def test_another_broker_cannot_share_a_port_even_before_the_shards_listen(new_host):
    waiting, second = new_host(), new_host()
    waiting.launch(2, "--initial", f"{waiting.peer},127.0.0.1:{free_port()}")
    until(lambda: waiting.page("/healthz")[0] == 200)
    for shards in (2, 1):
        assert second.refuses(shards, "--native", waiting.native) == 1
    assert (
        second.log.count(f"{waiting.native} is in use by another program; choose another address with --native")
        == 2
    )


def test_own_ports_follow_the_offset_in_listen_and_advertised_addresses(new_host):
    native, peer = reserve_ports([70, 71]), reserve_ports([141])
    port, host = native[0].getsockname()[1], new_host("--shard-port-offset", "70")
    host.native, host.peer = f"127.0.0.1:{port}", f"127.0.0.1:{peer[0].getsockname()[1]}"
    with socket.create_server(("127.0.0.1", port + 71)):
        assert host.refuses(2) == 1
    assert f"{port + 71} is in use by another program; choose another address with --shard-port-offset" in host.log
    assert host.refuses(2, "--redis", f"127.0.0.1:{port + 70}") == 2
    assert f"--redis and --native plus --shard-port-offset both use port {port + 70}" in host.log
    host.start(2)
    assert [parse_address(each["native"])[1] for each in host.ready["shards"]] == [port + 70, port + 71]
    socket.create_connection(peer[1].getsockname()).close()
    for each in (*native, *peer):
        each.close()


def test_a_data_directory_that_cannot_be_listed_gets_a_plain_error(new_host):
    host = new_host()
    host.data.symlink_to(host.data)
    assert host.refuses(1) == 1
    assert f"plait: cannot use {host.data}" in host.log


def test_the_connection_limit_applies_to_each_shard(new_host):
    host = new_host("--connections-max", "2").start(2)
    first, second = (shard["native"] for shard in host.ready["shards"])
    with (
        plait.blocking.connect(first),
        plait.blocking.connect(first),
        plait.blocking.connect(second),
        plait.blocking.connect(second),
        pytest.raises(plait.PlaitError, match="2 connections"),
    ):
        plait.blocking.connect(second, connect_timeout_s=0.5).__enter__()


def test_shards_join_with_a_certificate_for_the_advertised_host_only(new_host, tmp_path):
    authority = Authority(tmp_path, "ca")
    flags = peer_flags(authority, authority.issue("peer", "localhost"))
    host = new_host()
    host.start(2, "--advertise-peer", host.peer.replace("127.0.0.1", "localhost"), *flags)
    assert len(host.status()["nodes"][0]["shards"]) == 2
