"""Requests about jobs. The results are MessagePack payloads, with the records of plait/wire/jobs.py."""

from collections.abc import Sequence
from typing import Annotated

from plait.wire.headers.dead_letters import ERROR_BYTES_MAX
from plait.wire.native.declaration import Request, request
from plait.wire.native.fields import U31, U63, choice, integer, text
from plait.wire.native.requests.core import LEASED, TAG

OUTCOMES_MAX = 256
"""Maximum jobs in one SETTLE_JOBS."""
JOBS_MAX = 1_000
"""Maximum jobs in a JOBS response."""
_CHECK = text(64)


@request(230, "SETTLE_JOBS", has_payload=True)
class SettleJobs(Request):
    """Like SETTLE, and store each job's outcome in the same step.

    The payload is an array with one `Outcome` for each offset in `ranges`, in their order.
    """

    tag: Annotated[int, TAG]
    partition: Annotated[int, U31]
    action: Annotated[str, choice("ack", "return", "reject")]
    span_ms: Annotated[int, U31]
    ranges: Annotated[Sequence[tuple[int, int, int]], LEASED]
    error: Annotated[str, text(ERROR_BYTES_MAX)]


@request(231, "JOB", read_only=True, long_poll=True)
class GetJob(Request):
    """Get a `JobReport`. With an empty `check`, the position alone names the job or message."""

    name: str
    partition: Annotated[int, U31]
    offset: Annotated[int, U63]
    check: Annotated[str, _CHECK]
    wait_ms: Annotated[int, U31]
    """How long to wait for the job to end."""
    with_result: bool
    with_details: bool
    """Whether to include the arguments and the earlier failures."""


@request(232, "JOBS", read_only=True)
class ListJobs(Request):
    """Get a `JobPage` of a queue's jobs, from a position on."""

    name: str
    partition: Annotated[int, U31]
    offset: Annotated[int, U63]
    limit: Annotated[int, integer(1, JOBS_MAX)]
    task: str
    """Filter by task, unless empty."""
    status: str
    """Filter by status, unless empty."""


@request(233, "CHANGE_JOB")
class ChangeJob(Request):
    """Cancel or retry one job or message, named as in JOB. Returns its `JobReport` after that."""

    name: str
    partition: Annotated[int, U31]
    offset: Annotated[int, U63]
    check: Annotated[str, _CHECK]
    action: Annotated[str, choice("cancel", "retry")]
