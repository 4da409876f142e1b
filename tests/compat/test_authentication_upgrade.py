"""Authentication with nodes and clients of the release that has no logins."""

import pytest

import plait
from tests.compat.processes import CURRENT, Broker, extract_release
from tests.compat.three_nodes import three_nodes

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
