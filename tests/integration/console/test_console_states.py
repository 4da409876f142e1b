"""The console with authentication, and while nodes are down."""

import random
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio
from playwright.sync_api import expect

import plait.blocking
from plait.tools.mirror.cluster import PlaitCluster
from plait.wire.mirror.operations import ClaimName, Update
from plait.wire.mirror.registry import Claim, Progress, Report, Route
from tests.integration.brokers import NODES, Brokers
from tests.integration.cli.command_line import CommandLine
from tests.integration.clusters import free_port
from tests.integration.console.pages import act, button, cell, link, notice, row, run_shown, stat, visit
from tests.integration.http.client import Api, wait_for_checkpoint
from tests.integration.secured import Authority, running, tls_flags

pytestmark = pytest.mark.verify
PASSWORD = "correct-horse-battery"
AWKWARD = "-<b>it's  $a*"
"""A name that needs quoting in a page, in a shell and in a pattern."""


def log_in(page, user, password):
    page.get_by_label("User").fill(user)
    page.get_by_label("Password").fill(password)
    page.keyboard.press("Enter")


def test_login_permissions_and_logout(page, tmp_path):
    (tmp_path / "password").write_text(PASSWORD)
    with (
        running(tmp_path, "--http", "127.0.0.1:0", "--admin-password-file", tmp_path / "password") as broker,
        plait.blocking.connect(f"plait://admin:{PASSWORD}@{broker.address()}") as admin,
    ):
        admin.queue("orders")
        admin.queue("payroll")
        admin.create_user("ann", PASSWORD)
        admin.grant("ann", write="orders")
        page.goto(f"http://{broker.address('http')}/#/queues")
        log_in(page, "ann", "wrong")
        expect(notice(page, "Login failed")).to_be_visible()
        log_in(page, "ann", PASSWORD)
        expect(page.locator("tbody tr")).to_have_count(1)
        link(page, "orders").click()
        expect(button(page, "Publish")).to_be_enabled()
        expect(button(page, "Purge")).to_be_disabled()
        expect(button(page, "Undo purge")).to_be_disabled()
        page.get_by_text("Why some actions are disabled").click()
        expect(page.locator("dt:text-is('Purge') + dd")).to_contain_text("has no read permission on 'orders'")
        expect(page.locator(".tabs [aria-disabled]")).to_have_text(["Messages", "Jobs", "In flight"])
        page.goto(f"{page.url}?tab=messages")
        expect(notice(page, "Permission denied")).to_be_visible()

        button(page, "Log out").click()
        log_in(page, "ann", PASSWORD)
        for section, action in {"Queues": "Create queue", "Policies": "Create policy"}.items():
            visit(page, section)
            expect(button(page, action)).to_be_disabled()
        expect(page.locator(".sidebar [aria-disabled]")).to_have_text(["Nodes", "Archive", "Users", "Audit log"])
        page.goto(f"http://{broker.address('http')}/#/nodes")
        expect(notice(page, "Permission denied")).to_be_visible()
        admin.delete_user("ann")
        expect(button(page, "Log in")).to_be_visible()


@pytest.mark.verify
def test_lag_and_problem_of_a_mirror(page, tmp_path):
    async def report(address):
        async with plait.connect(address) as client:
            await client.queue("orders")
            cluster = PlaitCluster(client, address, {})
            claim = Claim("orders", Route("from", "amqp", "amqp://old:5672"), "run", "")
            for operation in (
                ClaimName(claim),
                Update(Report("run", "", [Progress("orders", 321, "<b>full</b>")])),
            ):
                await trio.to_thread.run_sync(cluster.run, operation)

    with running(tmp_path, "--http", "127.0.0.1:0") as broker, ThreadPoolExecutor(1) as thread:
        thread.submit(trio.run, report, broker.address()).result()
        page.goto(f"http://{broker.address('http')}/#/nodes")
        expect(page.get_by_role("region", name="Mirrors")).to_contain_text("321")
        expect(notice(page, "amqp://old:5672")).to_contain_text("orders: <b>full</b>")
        command = cell(row(page, "amqp://old:5672"), "Next step").locator(".command")
        assert "orders: <b>full</b>" in run_shown(command, broker.address())


def test_restore_from_the_archive(page, tmp_path):
    flags = "--http", "127.0.0.1:0", "--archive", (tmp_path / "archive").as_uri(), "--archive-interval", "1s"
    with running(tmp_path, *flags) as broker, plait.blocking.connect(broker.address()) as client:
        client.queue("orders").publish_many([b"x"] * 3)
        wait_for_checkpoint(Api(broker.address("http")))
        page.goto(f"http://{broker.address('http')}/#/archive")
        expect(stat(page, "Last checkpoint")).to_contain_text("ago")
        act(page, "Restore", {"Name in the archive": "orders", "Restore as": "orders"})
        expect(notice(page, "never overwrites")).to_be_visible()
        button(page, "Cancel").click()
        names = {"Name in the archive": "orders", "Restore as": "<b>copy"}
        act(page, "Restore", names | {"Local time": "2001-01-01T12:00:01"})
        expect(row(page, "Failed")).to_contain_text("no checkpoint before 2001-01-01 12:00:01")
        act(page, "Restore", names)
        expect(row(page, "Done")).to_contain_text("3 messages")
        button(page, "Resume expiry").click()
        button(page.get_by_role("dialog"), "Resume expiry").click()
        expect(button(page, "Resume expiry")).to_have_count(0)
        button(page, "Restore").click()
        dialog = page.get_by_role("dialog")
        for label, value in names.items():
            dialog.get_by_label(label).fill(value)
        dialog.get_by_label("That queue exists").check()
        button(dialog, "Restore").click()
        expect(link(page, "<b>copy")).to_have_count(2)
        link(page, "<b>copy").first.click()
        expect(stat(page, "Backlog")).to_have_text("6")


def test_undo_a_purge_in_a_namespace(page, tmp_path):
    flags = "--http", "127.0.0.1:0", "--archive", (tmp_path / "archive").as_uri(), "--archive-interval", "1s"
    with running(tmp_path, *flags) as broker, plait.blocking.connect(broker.address(), namespace="shop") as shop:
        api = Api(broker.address("http"))
        shop.create_namespace("shop")
        queue = shop.queue(AWKWARD)
        queue.publish_many([b"x"] * 3)
        wait_for_checkpoint(api)
        page.goto(f"http://{broker.address('http')}/#/queues?namespace=shop")
        link(page, AWKWARD).click()
        act(page, "Purge", {"name": AWKWARD})
        expect(button(notice(page, "Purged 3 messages"), "Undo purge")).to_be_visible()
        page.reload()  # the time of the purge is still known
        button(page, "Undo purge").click()
        dialog = page.get_by_role("dialog")
        expect(dialog.get_by_label("Queue")).to_have_value(f"shop.{AWKWARD}")
        wait_for_checkpoint(api)  # the latest checkpoint now has an empty queue
        button(dialog, "Undo purge").click()
        expect(row(page, "Done")).to_contain_text("3 messages")
        assert queue.backlog().records == 3


def test_undo_offers_a_command_if_the_nodes_have_no_archive(page, tmp_path):
    with running(tmp_path, "--http", "127.0.0.1:0") as broker, plait.blocking.connect(broker.address()) as client:
        queue = client.queue(AWKWARD)
        queue.publish(b"x")
        CommandLine(broker.address()).run("backup", (tmp_path / "archive").as_uri())
        page.goto(f"http://{broker.address('http')}/#/queues")
        link(page, AWKWARD).click()
        act(page, "Purge", {"name": AWKWARD})
        button(notice(page, "Purged 1 message"), "Undo purge").click()
        run_shown(page.get_by_role("dialog").locator(".command"), broker.address())
        assert queue.backlog().records == 1


def test_connections_show_tls_state_and_rates(browser, tmp_path):
    authority = Authority(tmp_path, "ca")
    with (
        running(tmp_path, *tls_flags(authority.issue("node"))) as broker,
        plait.blocking.connect(f"plaits://{broker.address()}", tls_ca=authority.file) as client,
        browser.new_context(ignore_https_errors=True) as context,
    ):
        queue = client.queue("orders")
        page = context.new_page()
        page.goto(f"https://{broker.address('http')}/#/connections")
        connection = row(page, "Native")
        expect(cell(connection, "TLS").locator(".below")).to_have_text("TLS")
        expect(cell(connection, "State")).to_contain_text("Running")
        queue.publish(bytes(100_000))
        queue.peek()
        for column in ("Received", "Sent"):
            expect(cell(connection, column)).to_contain_text(re.compile(r"KiB/s"))
        client.set_quota("user", "", publish_bytes_per_s=1_000)
        queue.publish(bytes(100_000))
        expect(cell(connection, "State")).to_contain_text("Throttled")
        assert page.locator(".scroll").evaluate("table => table.scrollWidth <= table.clientWidth")


def test_subscription_kind_fits_its_card(page, tmp_path):
    with running(tmp_path, "--http", "127.0.0.1:0") as broker, plait.blocking.connect(broker.address()) as client:
        topic = client.topic("events")
        topic.publish(b"x")
        with topic.subscribe("audit", from_="beginning") as subscription:
            next(iter(subscription))
            subscription.commit()
        page.set_viewport_size({"width": 1280, "height": 800})
        page.goto(f"http://{broker.address('http')}/#/topics/events/subscriptions/audit?kind=stream")
        expect(stat(page, "Kind")).to_have_text("Stream or group")
        assert stat(page, "Kind").evaluate("value => value.scrollWidth <= value.clientWidth")


def test_nodes_page_shows_leader_moves_and_a_pause(page, tmp_path):
    brokers = Brokers(tmp_path)
    try:
        trio.run(brokers.start, *NODES)
        with plait.blocking.connect(brokers.addresses) as client:
            client.topic("events", partitions=6).publish(b"x")
            client.change_cluster_settings({"moves_paused": 1})
            client.change_node(3, "draining")
            page.goto(f"http://{brokers.http[1]}/#/nodes")
            expect(notice(page, "Automatic moves have been paused for")).to_contain_text("resume-moves")
            expect(row(page, "drain: the node is draining").first).to_contain_text("node 3")
            expect(cell(row(page, "drain: the node is draining").first, "Next step")).to_have_text("None needed.")
            run_shown(notice(page, "Automatic moves").locator(".command"), brokers.addresses)
            expect(notice(page, "Automatic moves")).to_have_count(0)
    finally:
        brokers.kill_all()


def test_a_move_says_which_node_it_lacks(page, tmp_path):
    brokers = Brokers(tmp_path)
    try:
        trio.run(brokers.start, *NODES)
        with plait.blocking.connect(brokers.addresses) as client:
            client.change_cluster_settings({"move_bytes_per_s": 64 * 1024})
            topic = client.topic("events", partitions=3, replicas=1)
            for _ in range(90):
                topic.publish(random.randbytes(500_000))
            client.change_node(1, "draining")
            page.goto(f"http://{brokers.http[1]}/#/nodes")
            expect(page.get_by_text("Moves finish by themselves")).to_be_visible()
            (target,) = client.cluster_status()["moves"][0]["replicas"]
        brokers.kill(target)
        expect(
            page.get_by_text(f"A move cannot finish while it lacks a node: start node {target}.")
        ).to_be_visible()
    finally:
        brokers.kill_all()


def test_lost_quorum_and_broker_down(page, tmp_path):
    brokers = Brokers(tmp_path)
    try:
        trio.run(brokers.start, *NODES)
        with plait.blocking.connect(brokers.addresses) as client:
            client.queue("orders").publish(b"x")
        page.goto(f"http://{brokers.http[1]}/#/nodes")
        expect(stat(page, "Nodes responding")).to_have_text("3 of 3")
        with plait.blocking.connect(brokers.addresses) as client:
            client.change_node(3, "draining")
            expect(notice(page, "Node 3 is draining")).to_contain_text("The drain is complete. It keeps")
            expect(notice(page, "Node 3 is draining")).to_contain_text("You can stop the node")
            brokers.kill(2)
            expect(notice(page, "Node 3 is draining")).to_contain_text("Do not stop the node: that would stop the")
            expect(notice(page, "1 node missing")).to_contain_text("plait node remove 2")
            expect(notice(page, "One more failure stops the cluster")).to_contain_text("nodes 1, 3")
            assert "Do not stop the node" in CommandLine(brokers.addresses).run("cluster", "status")
            client.change_node(3, "active")
        brokers.kill(3)
        expect(row(page, "Unreachable")).to_have_count(2)
        expect(row(page, "orders/0").filter(has_text="No leader")).to_contain_text("nodes 1, 2, 3")
        visit(page, "Overview")
        expect(notice(page, "Cluster degraded")).to_contain_text("No response from nodes 2, 3.")
        expect(notice(page, "Publishing has stopped")).to_contain_text("Start the missing nodes")
        for name in ("Backlog", "Lag", "Stored"):
            expect(stat(page, name)).to_have_text("\N{EN DASH}")
        for section in ("Consumer groups", "Subscriptions", "Connections"):
            visit(page, section)
            expect(notice(page, "Incomplete list")).to_be_visible()
            expect(page.locator(".empty")).to_have_count(0)
        visit(page, "Queues", "orders")
        expect(notice(page, "No quorum").first).to_be_visible()
        expect(stat(page, "Backlog")).to_have_text("\N{EN DASH}")
        button(page, "Delete").click()
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text("no majority of its replicas is reachable")
        page.keyboard.press("Escape")
        visit(page, "Queues")
        button(page, "Create queue").click()
        dialog.get_by_label("Name", exact=True).fill("late")
        button(dialog, "Create").click()
        expect(dialog.get_by_role("alert")).to_be_visible()
        page.keyboard.press("Escape")
        link(page, "orders").click()
        stat(page, "Backlog").wait_for()

        brokers.kill(1)
        expect(notice(page, "Cannot reach the broker").first).to_contain_text("out of date")
        trio.run(brokers.start, 1, 2)
        expect(notice(page, "Cannot reach the broker")).to_have_count(0)
        expect(stat(page, "Backlog")).to_have_text("1")
    finally:
        brokers.kill_all()


def test_nodes_page_names_a_limit_outside_partitions(page, tmp_path):
    with running(tmp_path, "--http", "127.0.0.1:0", "--connections-max", "1") as broker:
        with plait.blocking.connect(broker.address()) as client:
            client.list()
            with pytest.raises(plait.PlaitError, match="its limit"):
                plait.blocking.connect(broker.address(), connect_timeout_s=0.5).list()
        page.goto(f"http://{broker.address('http')}/#/nodes")
        expect(notice(page, "Node 1 reached the limit connections")).to_contain_text("has 1 connections")


def test_a_fair_queue_shows_its_tenants_as_text(page, tmp_path):
    with running(tmp_path, "--http", "127.0.0.1:0") as broker, plait.blocking.connect(broker.address()) as client:
        queue = client.queue("jobs", fair_by="key")
        queue.publish_many([plait.Message(b"", key=key) for key in [b"<b>acme</b>"] * 7 + [None]])
        page.goto(f"http://{broker.address('http')}/#/queues/jobs")
        expect(row(page, "<b>acme</b>")).to_contain_text("7")
        expect(row(page, "No tenant")).to_contain_text("1")


def test_a_set_up_problem_is_shown_with_its_fix(page, tmp_path):
    peer = f"127.0.0.1:{free_port()}"
    with running(tmp_path / "a", "--http", "127.0.0.1:0", "--peer", peer) as first:
        first.address()
        joining = "--peer", f"127.0.0.1:{free_port()}", "--join", peer, "--kafka-default-partitions", "3"
        with running(tmp_path / "b", *joining):
            page.goto(f"http://{first.address('http')}/#/nodes")
            expect(notice(page, "Set-up of node 2")).to_contain_text("3 here, but 1 on node 1; make that the same")
