"""A data directory that a release left behind when it was killed opens with all its state."""

from __future__ import annotations

import pytest

from plait.wire.batch import encode_batch, read_header
from tests.compat import outputs, scenario
from tests.compat.processes import CURRENT, RELEASES, Broker, wait_until
from tests.compat.recorded import NAMESPACES, REOPENED_AT_S, differences, load, missing, unpack_data
from tests.sampling import sampled

pytestmark = pytest.mark.slow

PUBLISH, END_TRANSACTION = 21, 74


@pytest.mark.parametrize("release", sampled(RELEASES, [RELEASES[-1]]))
def test_state_outputs_and_metrics_match_the_release(tmp_path, release):
    recorded = load(release, "data")
    with Broker(CURRENT.at(REOPENED_AT_S), unpack_data(tmp_path, release)) as broker:
        for namespace in NAMESPACES:
            state = outputs.stored_state(broker.address, namespace)
            (dead,) = state["queue describe dead"]["output"]
            assert [each["code"] for each in dead["stuck"]] == ["dead_letters"]
            recorded[namespace]["queue describe dead"]["output"][0].pop(
                "stuck", None
            )  # it was wrongly no_consumers
            (locked,) = recorded[namespace]["queue describe locked"]["output"]
            locked["partitions_detail"][0]["leased"] = 1  # `describe` left out what an open transaction holds
            assert list(differences(recorded[namespace], state, namespace)) == []
        seen = outputs.metrics(broker)
        assert missing(recorded["keys"], outputs.output_keys(broker)) == []

        def has_metrics() -> bool:
            """The release may have sampled the cluster-wide metrics before `output_keys` changed the state."""
            for name, labels in outputs.metrics(broker).items():
                seen.setdefault(name, []).extend(labels)
            return not missing(recorded["metrics"], seen)

        wait_until(has_metrics, "the release's metrics")
        assert broker.logged_errors() == []


# Each storage format runs in scripts/test.
@pytest.mark.parametrize("release", sampled(RELEASES, [RELEASES[0], RELEASES[-1]]))
def test_clients_continue_after_the_upgrade_and_another_restart(tmp_path, release):
    version = CURRENT.at(REOPENED_AT_S)
    released_wal = min(unpack_data(tmp_path, release).glob("data/wal/*.wal"))
    with Broker(version, tmp_path, storage_wal_file_bytes="1MiB") as broker:
        with scenario.client_of(broker.address) as client:
            for _ in range(8):
                client.topic("filler").publish(bytes(512 * 1024))
        wait_until(lambda: not released_wal.exists(), "new snapshots to replace the release's WAL")
        broker.stop()
        broker.start(version)
        for namespace in NAMESPACES:
            check_clients_continue(broker.address, namespace, load(release, "data")["clients"][namespace])
        assert broker.logged_errors() == []


def check_clients_continue(address: str, namespace: str, saved: dict) -> None:
    with scenario.client_of(address, namespace) as client:
        scenario.check(client)
        assert scenario.take(client.queue("leased").consume(), 1) == [b"leased"]

        outputs.request(address, namespace, [PUBLISH, 2, "idempotent", 0], bytes.fromhex(saved["batch"]))
        assert scenario.read(client.topic("idempotent")) == [b"once"]
        last = read_header(bytes.fromhex(saved["batch"]))
        producer = {"producer_id": last.producer_id, "producer_epoch": last.producer_epoch, "base_sequence": 1}
        for _ in range(2):
            batch = encode_batch([b"next"], REOPENED_AT_S * 1000, **producer)
            outputs.request(address, namespace, [PUBLISH, 2, "idempotent", 0], batch)
        assert scenario.read(client.topic("idempotent")) == [b"once", b"next"]

        assert scenario.read(client.topic("uncommitted")) == []
        outputs.request(address, namespace, [END_TRANSACTION, 2, *saved["transaction"], True])
        wait_until(lambda: client.describe_transaction("open")["state"] == "committed", "the commit")
        assert scenario.read(client.topic("uncommitted")) == [b"uncommitted"]
        assert client.queue("locked").backlog().records == 0
        with client.topic("events").subscribe("staged", from_="beginning") as subscription:
            assert next(subscription).offset == 1


@pytest.mark.verify
@pytest.mark.parametrize("release", RELEASES)
def test_stored_deadlines_fire_ten_years_later(tmp_path, release):
    with Broker(CURRENT.at(REOPENED_AT_S + 3650 * scenario.DAY_S), unpack_data(tmp_path, release)) as broker:
        for namespace in NAMESPACES:
            with scenario.client_of(broker.address, namespace) as client:
                scenario.check_permanent(client)
                assert sorted(scenario.take(client.queue("jobs").consume(), 2)) == [b"1", b"4"]
                delivered = scenario.take(client.queue("options").consume(), 6)
                assert set(delivered) == {b"urgent", b"plain", b"delayed", b"unique", b"first", b"second"}
        assert broker.logged_errors() == []
