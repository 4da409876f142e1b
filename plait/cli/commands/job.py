"""`plait job`: list, show, cancel and retry jobs, and single messages of a queue."""

from __future__ import annotations

from typing import Annotated

from cyclopts import App, Parameter

from plait import Client
from plait.browsing.jobs import Action, change_fields, job_fields, parse_name, summarize_change
from plait.cli.common.completers import QueueName
from plait.cli.common.job_text import describe_job, embedded_json, print_jobs
from plait.cli.common.options import DEFAULT_OPTIONS, Options
from plait.cli.common.output import emit, print_json, print_line
from plait.cli.common.session import usage_error, with_client
from plait.client.queues.jobs import change_job, get_job, list_reports
from plait.wire.errors import BadRequest
from plait.wire.jobs import JobStatus

app = App(name="job", help="List, show, cancel and retry jobs.")
DEFAULT_LIMIT = 100
JobName = Annotated[str, Parameter(help="A job's id, or a message as QUEUE:PARTITION:OFFSET.")]


@app.command(name="list")
def list_(
    queue: QueueName,
    /,
    *,
    task: str | None = None,
    status: JobStatus | None = None,
    max_: Annotated[int, Parameter(name=["--max", "-n"])] = DEFAULT_LIMIT,
    after: str | None = None,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """List a queue's jobs with their errors, oldest first in each partition.

    Parameters
    ----------
    queue
        Queue name.
    task
        Only jobs of the task with this name.
    status
        Only jobs with this status.
    max_
        Maximum number of jobs.
    after
        Continue from the cursor printed with the previous page.
    """
    if max_ < 1:
        return usage_error(f"--max must be at least 1, got {max_}")

    async def work(client: Client) -> None:
        page = await list_reports(client._connection, queue, max_, task or "", status or "", after)
        if options.json:
            print_json({"jobs": [job_fields(queue, report) for report in page], "after": page.after})
            return
        if page.items:
            print_jobs(queue, page.items)
        else:
            print_line("no matching jobs")
        if page.after is not None:
            print_line(f"next page: --after {page.after}")

    return with_client(options, work)


@app.command
def show(id: JobName, /, *, options: Options = DEFAULT_OPTIONS) -> int:
    """Show a job's status, progress, arguments, result and failed attempts."""
    try:
        job = parse_name(id)
    except BadRequest as error:
        return usage_error(error.message)

    async def work(client: Client) -> None:
        report = await get_job(client._connection, job, with_result=True, with_details=True)
        if options.json:
            content = embedded_json("arguments", report.arguments) | embedded_json("result", report.result)
            print_json(job_fields(job.queue, report) | content)
            return
        for line in describe_job(job.queue, report):
            print_line(line)

    return with_client(options, work)


@app.command
def cancel(id: JobName, /, *, options: Options = DEFAULT_OPTIONS) -> int:
    """Cancel one job or message.

    One that is not running is never delivered. The consumer of a running one is told to stop. One that has ended
    stays as it is.
    """
    return _change(id, "cancel", options)


@app.command
def retry(id: JobName, /, *, options: Options = DEFAULT_OPTIONS) -> int:
    """Retry one job or message.

    A failed, cancelled or expired job runs again. A delayed job or message is delivered now. A dead letter returns
    to its source. Any other stays as it is.
    """
    return _change(id, "retry", options)


def _change(name: str, action: Action, options: Options) -> int:
    try:
        job = parse_name(name)
    except BadRequest as error:
        return usage_error(error.message)

    async def work(client: Client) -> None:
        report = await change_job(client._connection, job, action)
        emit(options, change_fields(job.queue, report), f"{name}: {summarize_change(report)}")

    return with_client(options, work)
