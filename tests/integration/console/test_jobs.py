"""Finding, listing, cancelling and retrying jobs and single messages in the console."""

import pytest
from playwright.sync_api import expect

import plait
from tests.integration.console.pages import button, cell, link, notice, row, visit
from tests.integration.worker.project import until

pytestmark = pytest.mark.slow

MARKUP = "<img src=x onerror=alert(1)>"
QUEUE = "a/b:1 ?#%2F"


@pytest.fixture
def client(plait_broker):
    with plait_broker.connect_blocking() as client:
        yield client


@pytest.fixture
def console(page, plait_broker):
    page.goto(f"{plait_broker.http_url}#/queues?namespace={plait_broker.namespace}")
    return page


def confirm(scope, action, noun):
    button(scope, action).click()
    button(scope.page, f"{action} {noun}").click()


def fact(page, name):
    return page.locator(f".facts dt:text-is('{name}') + dd")


@pytest.mark.verify
def test_jobs_are_filtered_found_and_shown_as_text(console, plait_worker):
    """https://github.com/sidekiq/sidekiq/issues/2797 and https://github.com/felixmosh/bull-board/issues/466"""
    app = plait.Worker()

    @app.task(queue=QUEUE, name=MARKUP, max_attempts=1)
    def fail(text: str) -> None:
        raise ValueError(text)

    @app.task(queue=QUEUE, name="echo")
    def echo(text: str) -> str:
        return text

    plait_worker(app)
    failed, done = fail.enqueue(MARKUP), echo.enqueue(MARKUP)
    until(lambda: (failed.status, done.status) == ("failed", "done"))
    link(console, QUEUE).click()
    link(console.locator(".tabs"), "Jobs").click()
    expect(console.locator("tbody tr")).to_have_count(2)
    console.get_by_label("Status").select_option("failed")
    expect(cell(console.locator("tbody tr"), "Error")).to_have_text([f"ValueError: {MARKUP}"])
    link(console, "0:0").click()
    expect(fact(console, "Task")).to_have_text(MARKUP)
    expect(console.get_by_label("Arguments")).to_contain_text(MARKUP)
    expect(console.get_by_label("Attempt 1")).to_contain_text("Traceback (most recent call last)")
    assert console.locator("main img").count() == 0

    link(console.locator(".page-header"), QUEUE).click()
    console.get_by_label("Task").fill("echo")
    console.keyboard.press("Enter")
    expect(cell(console.locator("tbody tr"), "Status")).to_have_text(["Done"])
    visit(console, "Jobs")
    console.get_by_label("Job id").fill(f" {done.id} ")
    console.keyboard.press("Enter")
    expect(console.get_by_label("Result")).to_have_text(f'"{MARKUP}"')
    confirm(console.locator(".page-header"), "Retry", "job")
    expect(notice(console, "Nothing has changed, because the job's status is done.")).to_be_visible()


def test_a_job_in_a_later_page_is_cancelled_and_retried(console, client):
    queue = client.queue("work")
    for number in range(51):
        queue.publish("{}", headers={"plait.task": f"task-{number}"})
    link(console, "work").click()
    link(console.locator(".tabs"), "Jobs").click()
    button(console, "Next").click()
    last = row(console, "task-50")
    confirm(last, "Cancel", "job")
    expect(cell(last, "Status")).to_have_text("Cancelled")
    assert [each.task for each in queue.jobs(status="cancelled")] == ["task-50"]
    confirm(last, "Retry", "job")
    expect(cell(last, "Status")).to_have_text("Waiting")
    link(console, "Activity").click()
    expect(fact(console, "cancelled")).to_have_text("1")
    link(console, "Settings").click()
    expect(fact(console, "keep_jobs_ms")).to_have_text("1d")
    expect(fact(console, "keep_jobs_bytes")).to_have_text("1GiB")


@pytest.mark.verify
def test_one_dead_letter_is_retried_and_another_is_cancelled(console, client):
    dead = client.queue("dead")
    queue = client.queue("mail", dead_letter="dead")
    for text in ("first", "second"):
        queue.publish(text)
        queue.receive()[0].reject()
    until(lambda: dead.backlog().records == 2)
    link(console, "dead").click()
    link(console, "Messages").click()
    link(console, "0:0").click()
    confirm(console.get_by_role("dialog"), "Retry", "message")
    expect(notice(console, "The dead letter has returned to its source.")).to_be_visible()
    button(console, "Close").click()
    link(console, "0:1").click()
    confirm(console.get_by_role("dialog"), "Cancel", "message")
    expect(console.get_by_label("History")).to_contain_text("Cancelled")
    assert [[each.text for each in source.peek()] for source in (queue, dead)] == [["first"], []]
