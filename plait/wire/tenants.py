"""The setting `fair_by`, which says where a message names its tenant.

In a fair queue, tenants take turns at delivery. A message's tenant is its key, or the value of one header.
"""

from __future__ import annotations

from plait.wire.names import NAME_BYTES_MAX

BY_KEY = "key"
BY_HEADER = "header:"
SQS_GROUP = "sqs.group"
"""The header with an SQS message's MessageGroupId."""
BY_SQS_GROUP = BY_HEADER + SQS_GROUP
SQS_FIFO_SUFFIX = ".fifo"
"""In a queue whose name ends with this, a MessageGroupId orders messages instead of naming their tenant."""
FAIR_BY_FORMS = "key or header:NAME"


def is_valid_fair_by(value: object) -> bool:
    if value == BY_KEY:
        return True
    if not isinstance(value, str) or not value.startswith(BY_HEADER):
        return False
    name = value.removeprefix(BY_HEADER)
    if not name.isprintable() or name != name.strip():
        return False
    return 0 < len(name.encode()) <= NAME_BYTES_MAX
