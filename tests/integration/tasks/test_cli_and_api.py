"""Jobs as the command line and the HTTP API list, show, cancel and retry them."""

import json
import threading
from urllib.parse import quote, urlsplit

import pytest
import trio

import plait
from tests.integration.cli.command_line import CommandLine
from tests.integration.http.client import Api
from tests.integration.http.described import DescribedApi
from tests.integration.secured import running
from tests.integration.worker.project import HANG_S, until

PASSWORD = "correct horse battery"
MARKUP = "<b>\x1b[2J\u202e"
JOB = {"plait.task": "work"}


@pytest.fixture
def cli(plait_broker):
    class InNamespace(CommandLine):
        def run(self, *arguments, **options):
            return super().run("--namespace", plait_broker.namespace, *arguments, **options)

    return InNamespace(plait_broker.address)


@pytest.fixture
def api(plait_broker):
    class InNamespace(DescribedApi):
        def request(self, method, path, body=None, headers=None):
            separator = "&" if "?" in path else "?"
            return super().request(method, f"{path}{separator}namespace={plait_broker.namespace}", body, headers)

    return InNamespace(Api(urlsplit(plait_broker.http_url).netloc))


def path_of(name, action=""):
    return f"jobs/{quote(name, safe='')}/{action}".rstrip("/")


def effects(api, name, *actions):
    return [api.post(path_of(name, action))["effect"] for action in actions]


def test_jobs_are_listed_and_shown_with_their_errors(app, plait_worker, cli, api):
    @app.task(name="square")
    def square(value: int) -> int:
        return value * value

    @app.task(name=f"fail{MARKUP}", max_attempts=2, backoff_s=0.001)
    def fail(text: str) -> None:
        raise ValueError(f"{text}\nsecond line")

    plait_worker(app)
    done, failed = square.enqueue(10**9), fail.enqueue(MARKUP)
    until(lambda: (done.status, failed.status) == ("done", "failed"))

    listed = cli.json("job", "list", "tasks")
    assert [(each["id"], each["status"]) for each in listed["jobs"]] == [(done.id, "done"), (failed.id, "failed")]
    assert api.get("queues/tasks/jobs") == listed
    assert cli.json("job", "list", "tasks", "--task", "square")["jobs"] == listed["jobs"][:1]
    assert api.get("queues/tasks/jobs?task=square")["jobs"] == listed["jobs"][:1]
    assert api.get("queues/tasks/jobs?status=failed")["jobs"] == listed["jobs"][1:]
    table = cli.run("job", "list", "tasks", "--status", "failed")
    assert [line.split()[0] for line in table.splitlines()] == ["ID", failed.id]
    assert "ValueError: <b>\\x1b[2J\\u202e second line" in table

    shown = cli.json("job", "show", done.id)
    assert (shown["arguments"], shown["result"]) == ({"value": 10**9}, 10**18)
    detail = api.get(path_of(done.id))
    assert (json.loads(detail["arguments"]["data"]), detail["result"]["data"]) == ({"value": 10**9}, str(10**18))
    text = cli.run("job", "show", failed.id)
    assert text.count("Traceback (most recent call last):") == 2
    assert all(line.isprintable() for line in (text + table).split("\n"))
    assert [each["number"] for each in api.get(path_of(failed.id))["failures"]] == [1, 2]


def test_pages_cover_all_partitions(client, cli, api):
    queue = client.queue("work", partitions=3)
    for number in range(7):
        queue.publish("{}", key=str(number), headers=JOB)
    queue.publish("not a job")
    found, after = [], ""
    while after is not None:
        page = api.get(f"queues/work/jobs?limit=2&after={after}")
        found += [each["id"] for each in page["jobs"]]
        after = page["after"]
    assert len(set(found)) == len(found) == 7
    cursor = cli.run("job", "list", "work", "--max", "4").split()[-1]
    assert [each["id"] for each in cli.json("job", "list", "work", "--after", cursor)["jobs"]] == found[4:]


def test_each_action_says_what_it_has_done(app, plait_worker, cli, api):
    """https://github.com/Parallels/rq-dashboard/issues/154"""
    release = threading.Event()

    @app.task(lease_ms=3_600_000)
    def work() -> None:
        plait.current_attempt().report_progress({"step": 1})
        release.wait(HANG_S)

    job = work.using(delay_s=600).enqueue()
    assert effects(api, job.id, "retry", "retry", "cancel", "cancel") == ["hastened", "none", "cancelled", "none"]
    assert cli.run("job", "retry", job.id) == f"{job.id}: The job is enqueued again, with the same id.\n"
    plait_worker(app)
    until(lambda: job.progress)
    assert 'progress: {"step":1}' in cli.run("job", "show", job.id)
    assert effects(api, job.id, "retry") == ["none"]
    told = api.post(path_of(job.id, "cancel"))
    release.set()
    assert (told["effect"], told["status"], told["is_cancelling"]) == ("notified", "running", True)
    until(lambda: job.status == "done")
    assert effects(api, job.id, "retry") == ["none"]
    assert "Nothing has changed, because the job's status is done." in cli.run("job", "cancel", job.id)


@pytest.mark.parametrize("name", ["mail", "a/b:0:1 ?#%2F"])
def test_a_plain_message_is_named_by_its_position(client, cli, api, name):
    """https://github.com/felixmosh/bull-board/issues/307"""
    queue = client.queue(name, keep_jobs_bytes=1 << 20)
    queue.publish(b"\xff", delay_s=600)
    shown = cli.json("job", "show", f"{name}:0:0")
    assert (shown["id"], shown["status"], shown["arguments_base64"]) == (f"{name}:0:0", "scheduled", "/w==")
    cancelled = api.post(path_of(f"{name}:0:0", "cancel"))
    assert (cancelled["effect"], cancelled["is_cancelling"]) == ("cancelled", False)
    assert api.request("POST", path_of(f"{name}:0:0", "cancel"), {}).refusal == (404, "not_found")
    assert cli.run("queue", "trace", name, "0").splitlines()[0].endswith(": cancelled")
    words = " ".join(cli.run("queue", "describe", name).split())
    assert all(part in words for part in ("keep_jobs_ms 1d", "keep_jobs_bytes 1MiB", "1 cancelled")), words


def test_a_position_names_no_job_from_another_queue(client, api):
    dead, other = client.queue("dead"), client.queue("other")
    for each in (dead, other):
        each.publish("plain")
    queue = client.queue("work", dead_letter="dead")
    queue.publish("{}", headers=JOB)  # the offset in its id is that of the plain message
    queue.receive()[0].reject()
    until(lambda: dead.backlog().records == 2)
    assert api.get(path_of("dead:0:1"))["id"] == "dead:0:1"
    dead.redrive(to="other", from_="work")
    assert api.post(path_of("other:0:0", "cancel"))["task"] == ""
    assert api.request("POST", path_of("other:0:0", "cancel"), {}).status == 404
    assert [each.text for each in other.peek()] == ["{}"]


@pytest.mark.parametrize("headers", [{}, JOB], ids=["message", "job"])
def test_a_dead_letter_that_is_retried_twice_returns_once(client, api, headers):
    dead = client.queue("dead")
    queue = client.queue("work", dead_letter="dead")
    queue.publish("{}", headers=headers)
    queue.receive()[0].reject()
    until(lambda: dead.backlog().records)
    assert effects(api, "dead:0:0", "retry") == ["redriven"]
    assert api.request("POST", path_of("dead:0:0", "retry"), {}).refusal == (404, "not_found")
    assert (len(queue.peek()), len(dead.peek())) == (1, 0)


async def test_an_open_transaction_hides_no_message_and_its_own_is_not_cancelled(plait_broker, cli, api):
    def check():
        for page in (cli.json("queue", "peek", "work"), api.get("queues/work/messages?since_ms=1")):
            assert [each["state"] for each in page["messages"]] == ["held", "ready"]
        assert [each["offset"] for each in api.get("queues/work/messages?order=newest")["messages"]] == [1, 0]
        assert api.request("POST", path_of("work:0:0", "cancel"), {}).refusal == (409, "in_use")

    async with plait_broker.connect() as client:
        queue = await client.queue("work")
        async with client.transaction("open") as transaction:
            await transaction.publish(queue, "held")
            await transaction._prepare()
            await queue.publish("ready")
            await trio.to_thread.run_sync(check)


def test_wrong_names_and_filters_are_refused(client, cli, api):
    client.queue("work").publish("{}", headers=JOB)
    client.topic("log")
    for name in ("work:0:0:" + "0" * 16, "work:0:1", "work:9:0", "missing:0:0", "log:0:0"):
        assert api.request("GET", path_of(name)).refusal == (404, "not_found"), name
    for path in (path_of("work"), path_of("work:0:-1"), "queues/work/jobs?status=x", "queues/work/jobs?after=x"):
        assert api.request("GET", path).refusal == (400, "bad_request"), path
    assert "QUEUE:PARTITION:OFFSET" in cli.run("job", "cancel", "work", code=2)
    assert "[not_found]" in cli.run("job", "list", "missing", code=1)


def test_reading_needs_read_and_a_retry_also_write(tmp_path):
    (tmp_path / "password").write_text(PASSWORD)
    with (
        running(tmp_path, "--admin-password-file", tmp_path / "password") as broker,
        plait.blocking.connect(broker.address(), user="admin", password=PASSWORD) as admin,
    ):
        admin.create_namespace("shop")
        queue = admin.queue("shop.work")
        queue.publish("{}", headers=JOB, delay_s=600)
        name = queue.jobs().items[0].id.removeprefix("shop.")
        users = {}
        for user, rights in {"writer": ["write"], "reader": ["read"], "both": ["read", "write"]}.items():
            admin.create_user(user, PASSWORD)
            admin.grant(user, namespace="shop", **dict.fromkeys(rights, "work"))
            users[user] = Api(broker.address("http")).as_user(user, PASSWORD)

        def status(user, action):
            return users[user].request("POST", f"{path_of(name, action)}?namespace=shop", {}).status

        for path in ("queues/work/jobs", path_of(name), path_of("work:0:99")):
            assert users["writer"].request("GET", f"{path}?namespace=shop").refusal == (403, "permission_denied")
        assert [status("writer", "cancel"), status("writer", "retry"), status("reader", "retry")] == [403] * 3
        denied = users["reader"].get(path_of(f"shop.{name}"))["denied"]
        assert ("retry" in denied, "cancel" in denied) == (True, False)
        assert [status("reader", "cancel"), status("reader", "retry"), status("both", "retry")] == [200, 403, 200]
        assert [each.status for each in queue.jobs()] == ["waiting"]
        writer = CommandLine(f"plait://writer:{quote(PASSWORD)}@{broker.address()}")
        assert "[permission_denied]" in writer.run("job", "show", name, "--namespace", "shop", code=1)
