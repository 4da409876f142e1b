"""Authentication with nodes and clients of earlier releases."""

from contextlib import suppress
from functools import partial

import pytest

import plait
from tests.compat.processes import CURRENT, Broker, extract_release
from tests.compat.three_nodes import three_nodes
from tests.integration.amqp.broker import wait_until
from tests.integration.auth.identity import AUDIENCE, Provider

pytestmark = pytest.mark.verify


def test_node_with_the_flag_serves_nobody_until_all_nodes_are_upgraded(tmp_path_factory, tmp_path):
    release = extract_release(tmp_path_factory.mktemp("release"), "bf10a36")
    (tmp_path / "password").write_text("pencil")

    def names(broker, **options):
        with plait.blocking.connect(broker.address, **options) as client:
            return client.list()

    admin = {"user": "admin", "password": "pencil"}
    with three_nodes(release, tmp_path) as (first, *others):
        assert names(first, **admin) == []
        peers = dict(flag.removeprefix("--").split("=") for flag in first._flags)
        first.stop()
        with Broker(CURRENT, tmp_path / "node-1", **peers, admin_password_file=tmp_path / "password") as guarded:
            with pytest.raises(plait.AuthenticationFailed):
                names(guarded)
            with pytest.raises(plait.Unavailable, match="must be upgraded"):
                names(guarded, connect_timeout_s=2, **admin)
            for broker in others:
                broker.stop()
                broker.start(CURRENT)
                broker.ready()
            assert names(guarded, connect_timeout_s=30, **admin) == []
            with pytest.raises(AssertionError, match=r"requires authentication.*\[bad_request\]"):
                release.run("tests.compat.scenario", guarded.address, "", "populate")
            assert guarded.logged_errors() == []


def test_passwords_and_issuers_change_during_an_upgrade_from_level_8(tmp_path_factory, tmp_path):
    release = extract_release(tmp_path_factory.mktemp("release"), "e93e791d")
    provider = Provider()
    issuer = {"url": provider.url, "audience": AUDIENCE, "keys": provider.key_set, "user_claim": "a.b"}

    def upgrade(broker):
        broker.stop()
        broker.start(CURRENT)
        broker.ready()

    def succeeds(request):
        with suppress(plait.Unavailable):
            request()
            return True

    with three_nodes(release, tmp_path) as (first, *others):
        for broker in (first, *others):
            broker.ready()
        upgrade(first)
        for user, broker in (("through new", first), ("through old", others[0])):
            with plait.blocking.connect(broker.address) as client:
                client.create_user(user, "old")
                client.change_password("new", user=user, keep_old_s=600)
                client.add_issuer("main", **issuer)
                assert len(client.issuers()) == 1
        for broker in others:
            assert broker.logged_errors() == []
            upgrade(broker)
        with plait.blocking.connect(first.address) as client:
            wait_until(lambda: succeeds(partial(client.add_issuer, "main", audience_claim="client_id", **issuer)))
            assert not client.issuers()[0]["expand_claim"]
            client.change_password("new", user="through old", keep_old_s=600)
