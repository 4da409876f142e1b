"""Write the data directory, then print what the release reads from it after a restart."""

import json
import os
import sys
import traceback
from pathlib import Path

from plait.wire.batch import encode_batch
from tests.compat import outputs, scenario
from tests.compat.processes import RELEASES, Broker, Version, wait_until
from tests.compat.recorded import ANY, NAMESPACES, REOPENED_AT_S, WRITTEN_AT_S, pack_data, unpack_data

VARYING = {"dead_letters_problem", "description", "over"}
"""Keys whose values are prose or depend on timing."""
still_open = []


def keep_open(context):
    still_open.append(context)
    return context.__enter__()


def write(address: str, namespace: str) -> dict:
    """Run the scenario, then add the state of clients that are still connected when the broker is killed."""
    client = keep_open(scenario.client_of(address, namespace))
    scenario.populate(client)

    leased = client.queue("leased", lease_ms=3_600_000)
    leased.publish(b"leased")
    still_open.append(next(keep_open(leased.consume())))
    keep_open(leased.consume()).claim(offsets=[(0, 0)])
    next(keep_open(client.topic("resized").subscribe("members", group=True, session_s=300, auto_commit_s=None)))

    staged = keep_open(client.topic("events").subscribe("staged", from_="beginning", auto_commit_s=None))
    next(staged)
    client.queue("locked").publish(b"locked")
    transaction = keep_open(client.transaction("open", timeout_s=900))
    transaction.publish(client.topic("uncommitted"), b"uncommitted")
    transaction.ack(next(keep_open(client.queue("locked").consume())))
    transaction.commit_position(staged)
    transaction._portal.call(transaction._inner._prepare)  # everything but the commit

    client.topic("idempotent")
    producer_id, epoch = outputs.request(address, namespace, [20, 2])
    batch = encode_batch(
        [b"once"], WRITTEN_AT_S * 1000, producer_id=producer_id, producer_epoch=epoch, base_sequence=0
    )
    outputs.request(address, namespace, [21, 2, "idempotent", 0], batch)
    return {"batch": batch.hex(), "transaction": transaction._inner._key}


def write_directory(release: Version, folder: Path) -> dict:
    data = folder / "data"
    with Broker(release.at(WRITTEN_AT_S), folder, storage_wal_file_bytes="4MiB") as broker:
        client = keep_open(scenario.client_of(broker.address))
        client.change_cluster_settings({"moves": 7})
        clients = {"flushed": write(broker.address, "flushed")}
        first_wal = min(data.glob("wal/*.wal"))
        for _ in range(8):
            client.topic("filler").publish(bytes(512 * 1024))
        wait_until(lambda: not first_wal.exists(), "the first WAL file to be flushed")
        snapshots = set(data.glob("snapshots/*"))
        client.change_cluster_settings({"dead_after_s": 600})
        clients["wal"] = write(broker.address, "wal")
    assert snapshots == set(data.glob("snapshots/*")), "the second namespace must stay in the WAL"
    pack_data(folder, RELEASES[-1])
    return clients


def masked(value):
    if isinstance(value, dict):
        return {key: ANY if key in VARYING else masked(item) for key, item in value.items()}
    return [masked(item) for item in value] if isinstance(value, list) else value


def record(folder: Path) -> dict:
    release = Version(folder)
    found = {"clients": write_directory(release, folder / "written")}
    with Broker(release.at(REOPENED_AT_S), unpack_data(folder / "reopened", RELEASES[-1])) as broker:
        found |= {namespace: masked(outputs.stored_state(broker.address, namespace)) for namespace in NAMESPACES}
        return found | {"keys": outputs.output_keys(broker), "metrics": outputs.metrics(broker)}


# A normal exit would wait for the open clients of the killed broker.
try:
    print(json.dumps(record(Path(sys.argv[1]))), flush=True)
except Exception:
    traceback.print_exc()
    os._exit(1)
os._exit(0)
