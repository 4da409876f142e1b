"""What a store promises on each backend, and how it reports the refusals of real ones."""

import errno
import json
import os
import re
import threading
from functools import partial, wraps
from pathlib import Path

import boto3
import pytest
import trio
from botocore.config import Config

from plait.tools.backup.archive.errors import BackupInvalid, StoreFailed
from plait.tools.backup.archive.store import PAGE_NAMES, THREADS_MAX, Store
from tests.integration.amqp.broker import ROOT
from tests.integration.backup.minio import SECRET, USER, Minio
from tests.integration.backup.s3_stand_in import CHECKSUM, running_stand_in
from tests.integration.backup.scenario import running_nodes
from tests.sim.object_store import Objects, SimStore

URL = "s3://bucket/plait"


def in_trio(test):
    @wraps(test)
    def run(**fixtures):
        trio.run(partial(test, **fixtures))

    return run


def use_only(monkeypatch, variables):
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)


@pytest.fixture
def s3(monkeypatch):
    monkeypatch.setattr("plait.tools.backup.archive.backends.bucket.RETRIES", 0)
    with running_stand_in() as server:
        use_only(monkeypatch, server.variables)
        yield server


@pytest.fixture
def minio(tmp_path, monkeypatch):
    with Minio(tmp_path / "minio") as server:
        use_only(monkeypatch, server.variables)
        yield server


@pytest.fixture(params=["directory", "simulated", pytest.param("minio", marks=pytest.mark.verify)])
def store(request, tmp_path):
    if request.param == "directory":
        return Store((tmp_path / "archive").as_uri())
    if request.param == "simulated":
        return SimStore(Objects())
    return Store(request.getfixturevalue("minio").url)


@in_trio
async def test_an_object_is_written_once(store):
    await store.check_conditional_writes("a/name", b"first")
    await store.check_conditional_writes("a/name", b"other")
    assert await store.create("a/name", b"first")
    assert not await store.create("a/name", b"other")
    assert await store.read("a/name") == b"first"
    assert await store.read("a/name", 1, 2) == b"ir"
    assert await store.read("a/name", 3) == b"st"


@in_trio
async def test_a_truncated_object_reads_short_and_differs_from_a_missing_one(store):
    await store.create("short", b"12345")
    await store.create("empty", b"")
    assert [await store.size(name) for name in ("short", "empty", "missing")] == [5, 0, None]
    assert await store.read("short", 3, 10) == b"45"
    assert await store.read("short", 20, 10) == b""
    assert await store.read("missing", 20, 10) is None


@in_trio
async def test_pages_hold_one_folder_in_order(store, monkeypatch):
    monkeypatch.setattr("plait.tools.backup.archive.store.PAGE_NAMES", 2)
    assert await store.page("a") == {}
    for name in ("a/3", "a/1", "a/2", "a/1x/nested", "ab/4", "top"):
        await store.create(name, b"x")
    assert list(await store.page("a")) == ["1", "2"]
    assert await store.page("a", "2") == {"3": 1}
    assert await store.page("") == {"top": 1}
    assert sorted(await store.folders()) == ["a", "ab"]
    await store.delete_many(["a/1", "a/missing", "a/3"])
    assert await store.page("a") == {"2": 1}


@in_trio
async def test_a_bulk_delete_continues_after_a_missing_object():
    def stop_at_missing(names):
        raise FileNotFoundError(names[0])

    objects = Objects({"present": b""})
    objects.delete_many = stop_at_missing
    objects.delete = lambda name: objects.pop(name, None)
    await SimStore(objects).delete_many(["missing", "present"])
    assert objects == {}


@in_trio
async def test_a_page_and_a_bulk_delete_take_one_request_each(s3):
    s3.objects = {f"plait/a/{number:04}": b"x" for number in range(PAGE_NAMES + 1)}
    store = Store(URL)
    await store.delete_many([f"a/{name}" for name in await store.page("a")])
    assert s3.requests == ["GET", "POST"]
    assert len(s3.objects) == 1


@in_trio
async def test_short_and_empty_responses_do_not_end_a_page(s3):
    s3.objects = {f"plait/a/{number}": b"x" for number in range(5)}
    s3.names_per_response = 2
    s3.empty_responses = 2
    assert len(await Store(URL).page("a")) == 5


@in_trio
async def test_writes_and_deletes_have_the_checksum_that_object_lock_requires(s3):
    def refusal(method, headers):
        has_checksum = "Content-MD5" in headers or CHECKSUM in headers
        return None if has_checksum or method == "GET" else (400, "InvalidRequest")

    s3.refusal = refusal
    store = Store(URL)
    await store.check_conditional_writes("one", b"data")
    assert await store.create("two", b"data")
    await store.delete("one")
    await store.delete_many(["two"])
    assert not s3.objects


@pytest.mark.parametrize("refusal", [(400, "InvalidArgument"), (501, "NotImplemented")])
@in_trio
async def test_a_store_that_rejects_checksums_gets_no_more(s3, refusal):
    s3.refusal = lambda method, headers: refusal if CHECKSUM in headers else None
    store = Store(URL)
    assert await store.create("one", b"data")
    assert await store.create("two", b"data")
    assert s3.requests == ["PUT"] * 3


@in_trio
async def test_a_store_that_ignores_the_condition_is_named_and_loses_nothing(s3):
    s3.ignores_conditions = True
    for data in (b"first", b"other"):
        with pytest.raises(BackupInvalid, match=r"conditional writes.*overwrote"):
            await Store(URL).check_conditional_writes("name", data)
    assert s3.objects == {"plait/name": b"first"}


@pytest.mark.parametrize("status", [400, 501])
@in_trio
async def test_a_store_that_rejects_the_condition_is_named(s3, status):
    s3.refusal = lambda method, headers: (status, "NotImplemented") if "If-None-Match" in headers else None
    with pytest.raises(BackupInvalid, match=r"conditional writes.*NotImplemented"):
        await Store(URL).check_conditional_writes("name", b"data")


@in_trio
async def test_a_variable_that_disables_the_condition_is_named(s3, monkeypatch):
    monkeypatch.setenv("AWS_CONDITIONAL_PUT", "disabled")
    with pytest.raises(BackupInvalid, match=r"conditional writes.*disabled"):
        await Store(URL).check_conditional_writes("name", b"data")


@in_trio
async def test_a_file_system_without_hard_links_is_named(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(Path, "hardlink_to", refuse)
    store = Store(tmp_path.as_uri())
    with pytest.raises(BackupInvalid, match=r"conditional writes.*hard links"):
        await store.check_conditional_writes("name", b"data")
    assert await store.page("") == {}


@pytest.mark.parametrize(
    "refusal", [(503, "SlowDown"), (409, "ConditionalRequestConflict"), (403, "AccessDenied")]
)
@in_trio
async def test_other_failures_are_not_blamed_on_conditional_writes(s3, refusal):
    s3.refusal = lambda method, headers: refusal if method == "PUT" else None
    with pytest.raises(StoreFailed, match=refusal[1]):
        await Store(URL).check_conditional_writes("name", b"data")


@in_trio
async def test_an_archival_storage_class_is_named(s3):
    s3.refusal = lambda method, headers: (403, "InvalidObjectState")
    store = Store(URL)
    for request in (store.read, store.size):
        with pytest.raises(StoreFailed, match="plait/pack: the object is in an archival storage class"):
            await request("pack")


@in_trio
async def test_a_missing_bucket_is_not_taken_for_a_missing_object(s3):
    s3.refusal = lambda method, headers: (404, "NoSuchBucket")
    store = Store(URL)
    for request in (store.read, store.size, store.page, store.delete):
        with pytest.raises(StoreFailed, match="NoSuchBucket"):
            await request("name")


@in_trio
async def test_a_hung_mount_holds_only_its_own_threads_and_recovers(tmp_path, monkeypatch):
    url = (tmp_path / "mount").as_uri()
    await Store(url).create("name", b"data")
    is_back = threading.Event()
    threads = set()

    def hang(*_):
        threads.add(threading.get_ident())
        is_back.wait(60)

    async def time_out():
        with pytest.raises(StoreFailed, match="no answer within"):
            await Store(url).read("name")

    with monkeypatch.context() as patch:
        patch.setattr("plait.tools.backup.archive.backends.directory.Directory.read", hang)
        patch.setattr("plait.tools.backup.archive.store.CALL_S", 0.05)
        while len(threads) < THREADS_MAX:
            async with trio.open_nursery() as nursery:
                for _ in range(2 * THREADS_MAX):
                    nursery.start_soon(time_out)
        await time_out()
    assert len(threads) == THREADS_MAX
    assert trio.to_thread.current_default_thread_limiter().borrowed_tokens == 0
    assert await Store((tmp_path / "other").as_uri()).create("name", b"data")
    is_back.set()
    assert await Store(url).read("name") == b"data"


@pytest.mark.verify
def test_the_manuals_bucket_takes_a_backup_and_survives_its_deletion(minio, tmp_path, cli, monkeypatch):
    page = (ROOT / "docs/operations/object-stores.md").read_text()
    policy, lifecycle = re.findall(r"```json\n(.*?)```", page, re.DOTALL)
    session = boto3.Session(USER, SECRET, region_name="us-east-1")
    connect = partial(session.client, endpoint_url=minio.variables["AWS_ENDPOINT_URL"], config=Config(proxies={}))
    admin = connect("s3")
    admin.create_bucket(Bucket="backups", ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 14}}}
    admin.put_object_lock_configuration(Bucket="backups", ObjectLockConfiguration=lock)
    admin.put_bucket_lifecycle_configuration(Bucket="backups", LifecycleConfiguration=json.loads(lifecycle))
    role = connect("sts").assume_role(RoleArn="arn:aws:iam::0:role/plait", RoleSessionName="plait", Policy=policy)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", role["Credentials"]["AccessKeyId"])
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", role["Credentials"]["SecretAccessKey"])
    monkeypatch.setenv("AWS_SESSION_TOKEN", role["Credentials"]["SessionToken"])
    with pytest.raises(StoreFailed, match="AccessDenied"):
        trio.run(Store("s3://backups/other").create, "name", b"data")
    with pytest.raises(StoreFailed, match="AccessDenied"):
        trio.run(Store("s3://backups/other").delete_many, ["name"])

    url = "s3://backups/plait"
    with running_nodes(tmp_path / "nodes", 1) as cluster, cluster.native() as client:
        client.queue("orders").publish("order")
        cli("backup", url, server=cluster)
        keys = [entry["Key"] for entry in admin.list_objects_v2(Bucket="backups")["Contents"]]
        trio.run(Store("s3://backups").delete_many, keys)
        assert admin.list_objects_v2(Bucket="backups")["KeyCount"] == 0

        for marker in admin.list_object_versions(Bucket="backups")["DeleteMarkers"]:
            admin.delete_object(Bucket="backups", Key=marker["Key"], VersionId=marker["VersionId"])
        cli("restore", url, "--only", "orders", "--as", "recovered", server=cluster)
        assert [message.text for message in client.queue("recovered").peek()] == ["order"]
