"""The request for backup and restore.

The kinds 170 to 173, 175 and 176 served the backups of releases before 0.3. Do not reuse them.
"""

import re

from plait.wire.native.declaration import Request, request

STRINGS_TOPIC = "plait.strings"
"""The internal topic whose one Raft group stores Redis strings."""
MARKER_PREFIX = "restore-in-progress-"
"""While a backup is being restored, a marker topic exists whose name is this prefix and the id of the backup."""
_MARKER = re.compile(MARKER_PREFIX + "[0-9a-f]{16}")


def is_restore_marker(name: str) -> bool:
    return _MARKER.fullmatch(name) is not None


@request(177, "BACKUP", has_payload=True)
class Backup(Request):
    """Run the operation in the payload (plait/wire/backup/). The response's payload is its result."""
