"""Decides whether a name may be mirrored, before anything is changed. A dry run makes the same checks.

A name is a queue, topic or stream. Reasons and errors are printed after the name, so they call it "it".

`task.item` describes the name at the source, and `task.previous` is Plait's record of an earlier mirror of it. The
direction "from" (inbound) copies into Plait, and "to" copies back. A name is "finished" after its cutover.
"""

from __future__ import annotations

from plait.tools.mirror.context import Context
from plait.tools.mirror.link import Item, Link, MirrorError, Task
from plait.wire.mirror.operations import Inspect, ReadOffsets, used_error
from plait.wire.mirror.registry import Mirrored
from plait.wire.resource_names import check_resource_name
from plait.wire.setting_limits import PARTITIONS_MAX


def new_task(context: Context, item: Item) -> Task:
    key = context.key_of(item.name)
    task = Task(item, key, context.mirrored.get(key))
    task.was_proved = task.previous is not None and context.approvals.get(key) == task.previous.run
    return task


def admit(link: Link, item: Item) -> Task:
    """Return a name's task. If it is left out, `task.item.skipped` says why, and if it is refused, `problem`."""
    context = link.context
    task = new_task(context, item)
    item.skipped = item.skipped or _reason_to_skip(context, task)
    if item.skipped:
        return task
    task.follow_outage(context.local.get(item.name))
    if not task.is_offline:
        with link.guard(task):
            if item.is_gone and not context.is_inbound:
                raise MirrorError(
                    "Plait's gateway does not list it. The gateway's user may lack the right to read it, "
                    "or it is a stream with several partitions"
                )
            _check_previous(context, task)
            _check_contents(context, task)
            link.check(task)
    task.is_refused = bool(task.problem)
    return task


def _reason_to_skip(context: Context, task: Task) -> str:
    previous = task.previous
    if previous is None or previous.stage != "finished":
        return ""
    came_in = previous.route.direction == "from"
    if context.is_inbound and came_in and not task.item.is_queue and is_same_source(context, task, previous):
        # Clients have moved to the copy. A restarted mirror would lock it against their publishes.
        return "it is already finished, so later records are not copied"
    if not context.is_inbound and not context.job.only and not is_same_source(context, task, previous):
        move = "came from" if came_in else "went back to"
        return f"it {move} {previous.route.url}; name it with --only, or leave it out with --exclude"
    return ""


def is_same_source(context: Context, task: Task, previous: Mirrored) -> bool:
    """Return whether an earlier mirror had the same other broker. Only Kafka's topics have an ID to prove it."""
    has_same_identity = bool(previous.identity) and previous.identity == task.item.identity
    return has_same_identity or context.is_other_broker(previous.route)


def _check_contents(context: Context, task: Task) -> None:
    """Raise a PlaitError if the name conflicts with Plait's limits or contents."""
    if not context.is_inbound:
        return
    item = task.item
    kind = "queue" if item.is_queue else "topic"
    check_resource_name(kind, task.key)
    if item.partitions > PARTITIONS_MAX:
        raise MirrorError(f"it has {item.partitions:,} partitions, and Plait's limit is {PARTITIONS_MAX:,}")
    local = context.local.get(item.name)  # Plait's queue or topic of that name
    if local is None:
        return
    if local.is_queue != item.is_queue:
        raise MirrorError(f"Plait already has that name, and not as a {kind}; delete it, or use a namespace")
    if item.is_queue:
        return
    if local.partitions > item.partitions:
        raise MirrorError(
            f"it has {local.partitions} partitions in Plait, not {item.partitions}; delete it in Plait"
        )
    # Records beyond `copied_end` were published by clients of Plait, at offsets that the copy would need.
    if any(partition.end != partition.copied_end for partition in context.plait.run(Inspect(task.key))):
        raise used_error("it")
    if task.previous is None and not context.job.force:
        _check_no_offsets(context, task)


def _check_no_offsets(context: Context, task: Task) -> None:
    """Raise MirrorError if a group has an offset in a topic that Plait has, and that is still empty."""
    for group, offsets in sorted(context.plait.run(ReadOffsets(task.key)).items()):
        if offset := max(offsets.values(), default=0):
            raise MirrorError(
                f"group {group} already has offset {offset} in Plait's empty topic, so it would skip records; "
                "delete its offsets or the topic there"
            )


def _check_previous(context: Context, task: Task) -> None:
    """Raise MirrorError if this mirror cannot continue where an earlier mirror of the name left off."""
    previous = task.previous
    if previous is None:
        return
    route = previous.route
    if previous.stage != "finished" and route.direction != context.job.direction:
        raise MirrorError(f"it is still mirrored {route.direction} {route.url}; run `plait mirror finish` first")
    if route.direction == context.job.direction and not is_same_source(context, task, previous):
        _check_other_source(context, task, previous)
    leaves_origin = route.direction == "from" and not context.is_inbound and not task.item.is_queue
    if leaves_origin and not is_same_source(context, task, previous):
        warning = f"came from {route.url}, and cannot go back there after another broker"
        if task.name not in context.job.only and not context.job.force:
            raise MirrorError(f"it {warning}; use --exclude, or give its exact name with --only")
        context.notice(f"{task.name} {warning}")
    if task.item.is_queue:
        # Do not retry a failed queue unasked. Each attempt counts as a delivery at the source, so a restart loop
        # could push messages over their delivery limit.
        if previous.problem and not context.job.force:
            raise MirrorError(
                f"an earlier mirror stopped: {previous.problem}. Fix that, and start it with --force"
            )
    elif task.item.is_gone:
        raise recreated_error(context, task)
    elif previous.identity != task.item.identity:
        # The other broker's topic was recreated since the earlier mirror. That is an error, unless the earlier
        # mirror copied into Plait and this one is the first to copy back.
        starts_copy_back = not context.is_inbound and route.direction == "from"
        if not starts_copy_back:
            raise recreated_error(context, task)


def _check_other_source(context: Context, task: Task, previous: Mirrored) -> None:
    """Raise MirrorError if this mirror would take a name over from one that has another broker."""
    earlier = f"{previous.route.direction} {previous.route.url}"
    if previous.stage != "finished":
        if not context.job.force:
            raise MirrorError(
                f"it is still mirrored {earlier}. Finish that first, or pass --force if that is the same broker"
            )
    elif context.is_inbound and not task.item.is_queue:  # two queues can be merged, but two logs cannot
        raise MirrorError(
            f"Plait has finished a copy of that name {earlier}. "
            "If that is the same broker, use that URL. Otherwise use a namespace, or --exclude"
        )
    elif not task.item.is_queue and not context.job.force:
        raise MirrorError(
            f"it has since gone {earlier}, and Plait remembers only what is a copy there. "
            "If this is the same broker, or its successor after a failover, pass --force"
        )


def recreated_error(context: Context, task: Task) -> MirrorError:
    """Build the error for a topic at the other broker that is not the one mirrored so far."""
    url = context.job.other.url
    cause = f"it was deleted or created again at {url}, this user may no longer see it, or that is another broker"
    if not context.is_inbound:
        return MirrorError(f"{cause}, so what was returned is missing there")
    if task.was_finished:  # Plait's clients may have written records of their own
        return MirrorError(f"{cause}, so its records there are not in Plait")
    ends = [partition.copied_end for partition in context.plait.run(Inspect(task.key))]
    offsets = ", ".join(map(str, ends[:10])) + (", ..." if len(ends) > 10 else "")
    return MirrorError(
        f"{cause}. Plait has the old one below the offsets {offsets}, and nothing later. "
        "Keep the copy with `plait mirror finish --force`, or delete it in Plait to start again"
    )
