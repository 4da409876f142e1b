"""Who may fetch, look up offsets and delete records."""

from gateways.kafka.errors import Code
from gateways.kafka.schemas import sasl
from tests.integration.kafka.broker import running_broker
from tests.integration.kafka.fetching.fetch_helpers import fetch, finish_waiting, start_waiting, values
from tests.integration.kafka.fetching.list_offsets_helpers import LATEST, delete_records, list_offset

DENIED = Code.TOPIC_AUTHORIZATION_FAILED


def test_fetch_needs_read_permission_until_it_responds(tmp_path):
    (tmp_path / "password").write_text("admin-password")
    with (
        running_broker(tmp_path, "--admin-password-file", str(tmp_path / "password")) as broker,
        broker.native(user="admin", password="admin-password") as admin,
        broker.raw() as raw,
    ):
        for name in ("readable", "writable", "secret"):
            admin.topic(name).publish(b"old")
        admin.create_user("ann", "ann-password")
        admin.grant("ann", read="readable", write="writable")
        raw.call(sasl.SASL_HANDSHAKE, 1, mechanism="PLAIN")
        raw.call(sasl.SASL_AUTHENTICATE, 2, auth_bytes=b"\0ann\0ann-password")

        assert values(fetch(raw, "readable", 0)[0]) == [b"old"]
        assert [fetch(raw, name, 0)[0].error_code for name in ("writable", "secret", "missing")] == [DENIED] * 3
        assert [list_offset(raw, name, LATEST) for name in ("writable", "secret")] == [(1, -1), DENIED]
        assert [delete_records(raw, name, 1) for name in ("readable", "writable")] == [(DENIED, -1)] * 2

        start_waiting(broker, raw, "readable", 1)
        admin.revoke("ann")
        admin.topic("readable").publish(b"new")
        (partition,) = finish_waiting(raw)
        assert (partition.error_code, values(partition)) == (DENIED, [])
