"""The process in which a node runs `plait restore --only NAME` for the HTTP API."""

from __future__ import annotations

import re
from contextlib import suppress

import trio
from msgspec import msgpack

from plait.common.progress import Progress
from plait.tools.backup.archive.child import run_child
from plait.tools.backup.archive.pipe import NO_REQUEST, Pipe
from plait.tools.backup.archive.settings import ArchiveSettings
from plait.wire.backup.operations import Cluster
from plait.wire.backup.restores import RestoreJob
from plait.wire.errors import PlaitError

REPORT_S = 0.25
_FIELD_OF_FLAG = {
    "--as": "a new name",
    "--checkpoint": "the checkpoint number",
    "--into": "the option to add to an existing queue",
    "--only": "the name",
}
_QUOTED_OR_FLAG = re.compile(r"""(?<!\w)(?:'[^']*'|"[^"]*"|`[^`]*`)|(?<!\S)--[a-z-]+""")


def without_flags(message: str) -> str:
    """Reword an error of `plait restore` for a request, which has fields and no flags."""
    return _QUOTED_OR_FLAG.sub(lambda found: _FIELD_OF_FLAG.get(found[0], found[0]), message)


async def _restore(cluster: Cluster, pipe: Pipe, arguments: bytearray) -> None:
    """Run the restore, and keep sending its `job`, with the progress, to the broker through `pipe`."""
    # The broker imports this module only to get its name. Importing here keeps the restore code out of the broker.
    from plait.tools.backup.restore.run import restore_for_node

    settings, job = msgpack.decode(arguments, type=tuple[ArchiveSettings, RestoreJob])

    def note(label: str, fraction: float) -> None:
        job.step = label
        job.percent = min(100, int(fraction * 100))

    async def report() -> None:
        with suppress(trio.BrokenResourceError):
            while job.state == "running":
                await pipe.send(NO_REQUEST, is_error=False, payload=msgpack.encode(job))
                await trio.sleep(REPORT_S)
            await pipe.send(NO_REQUEST, is_error=False, payload=msgpack.encode(job))  # the outcome

    Progress.listener = note
    async with trio.open_nursery() as nursery:
        nursery.start_soon(report)
        try:
            await restore_for_node(cluster, settings.url, settings.key, job)
            job.state = "done"
        except PlaitError as error:
            job.state = "failed"
            job.error = without_flags(error.message)


if __name__ == "__main__":
    trio.run(run_child, _restore)
