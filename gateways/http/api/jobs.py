"""Lists, describes, cancels and retries jobs. A route's `job` is an id, or a message's QUEUE:PARTITION:OFFSET."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from gateways.http.api.browse import PAGE_MESSAGES_MAX, SHOWN_BYTES_MAX, SearchText
from gateways.http.api.call import Call, Json, Params
from gateways.http.api.message_format import bytes_json
from node.broker import Wanted
from plait.browsing.cursor import parse_place
from plait.browsing.jobs import Action, change_fields, job_fields, parse_name
from plait.wire.jobs import JobStatus


class JobQuery(Params, frozen=True):
    limit: Annotated[int, Meta(ge=1, le=PAGE_MESSAGES_MAX)] = 20
    after: str = ""
    task: SearchText = ""
    status: Literal["", JobStatus] = ""


async def page(call: Call, name: str) -> Json:
    query = call.query(JobQuery)
    partition, offset = parse_place(query.after or "0")
    await call.find("queue", name)
    found = await call.broker.jobs.page(
        name, (partition, offset or 0), query.limit, query.task, query.status
    ).wait()
    after = None if found.after is None else "{}:{}".format(*found.after)
    return {"jobs": [job_fields(name, report) for report in found.jobs], "after": after}


async def describe(call: Call, name: str) -> Json:
    job = parse_name(name)
    await call.find("queue", job.queue)
    report = await call.broker.jobs.get(job, Wanted(result=True, details=True)).wait()
    return job_fields(job.queue, report) | {
        "arguments": bytes_json(report.arguments, SHOWN_BYTES_MAX),
        "result": bytes_json(report.result, SHOWN_BYTES_MAX),
        "denied": call.denials.destination("queue", job.queue),
    }


async def change(call: Call, name: str, *, action: Action) -> Json:
    call.body(Params)
    job = parse_name(name)
    await call.find("queue", job.queue)
    request = call.broker.jobs.cancel if action == "cancel" else call.broker.jobs.retry
    return change_fields(job.queue, await request(job).wait())
