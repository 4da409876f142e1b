"""What the batch actions share: the rules for entries, and the result that lists each entry's outcome."""

from __future__ import annotations

import re
from collections.abc import Sequence

from gateways.sqs.errors import SNS, AwsError
from gateways.sqs.request import Request, Result

ENTRIES_MAX = 10
_ENTRY_ID = re.compile(r"[A-Za-z0-9_-]{1,80}")


def check_entry_ids(request: Request, ids: Sequence[str]) -> None:
    if not ids:
        message = f"There should be at least one {request.action}RequestEntry in the request."
        raise AwsError("EmptyBatchRequest", message)
    if len(ids) > ENTRIES_MAX:
        message = f"Maximum number of entries per request are {ENTRIES_MAX}. You have sent {len(ids)}."
        if request.service == SNS:
            message = "The batch request contains more entries than permissible."
        raise AwsError("TooManyEntriesInBatchRequest", message)
    for index, entry_id in enumerate(ids):
        if not _ENTRY_ID.fullmatch(entry_id):
            message = (
                "A batch entry id can only contain alphanumeric characters, hyphens and underscores. "
                "It can be at most 80 letters long."
            )
            if request.service == SNS:
                problem = "is too long" if len(entry_id) > 80 else "contains an impermissible character"
                message = f"The Id of a batch entry in the batch request {problem}: {entry_id}"
            raise AwsError("InvalidBatchEntryId", message)
        if ids.index(entry_id) < index:
            message = f"Id {entry_id} repeated."
            if request.service == SNS:
                message = "Two or more batch entries in the request have the same Id."
            raise AwsError("BatchEntryIdsNotDistinct", message)


def batch_result(request: Request, ids: Sequence[str], outcomes: Sequence[Result | Exception]) -> Result:
    """List each entry as successful or failed.

    If all failed, and one for a reason that is not its own, raises that error: SDKs retry only whole requests.
    """
    successful, failed = [], []
    for entry_id, outcome in zip(ids, outcomes, strict=True):
        if isinstance(outcome, Exception):
            failed.append((entry_id, request.error(outcome)))
        else:
            successful.append({"Id": entry_id, **outcome})
    for _, error in () if successful else failed:
        if error.is_retriable or error.shape in ("AccessDenied", "QueueDoesNotExist"):
            raise error
    result = {"Successful": successful}
    if failed or request.service == SNS:  # SQS omits an empty list
        result["Failed"] = [request.failure(*each) for each in failed]
    return result


def single_result(outcomes: Sequence[Result | Exception]) -> Result:
    (outcome,) = outcomes
    if isinstance(outcome, Exception):
        raise outcome
    return outcome
