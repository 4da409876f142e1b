"""The `plait mirror` commands that change nothing: the dry run and `verify`. Both show each name's account.

A mirror copies between Plait and another broker. Its *route* identifies that broker and the direction.

A "name" is a queue, topic or stream. An `Item` describes one at the source, and a task is the work of copying it.
`task.previous` is Plait's record of the name's last mirror. `link.guard(task)` catches a permanent error and
stores it in `task.problem`, which stops only that task.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace

from msgspec import Struct

from plait.common.plural import plural
from plait.tools.mirror import admission
from plait.tools.mirror.account import ENTRIES, MESSAGES, OFFSETS, Account, Fate, summarize
from plait.tools.mirror.cluster import PlaitCluster
from plait.tools.mirror.context import Context, Job
from plait.tools.mirror.link import Link, Task
from plait.tools.mirror.protocols import first_survey, open_link, tell_of_other_names
from plait.wire.errors import NotFound
from plait.wire.mirror.operations import Inspect


class Planned(Struct):
    """What a mirror would do with one queue, topic or stream."""

    name: str
    source: str
    """What would happen to it at the source: "read", "emptied", "skipped" or "refused"."""
    partitions: int
    messages: int | None
    bytes: int | None
    notes: list[str]
    objections: list[str] = []
    """Why it could be finished only by force, even once all is copied."""


class DryRun(Struct):
    names: list[Planned]
    notes: list[str]


def dry_run(job: Job, plait: PlaitCluster) -> DryRun:
    notices: list[str] = []
    with open_link(Context(job, plait, notices.append)) as link:
        items = sorted(first_survey(link), key=lambda item: item.name)
        tasks = [admission.admit(link, item) for item in items]
        accounts = link.accounts([task for task in tasks if not task.problem])
        names = [_plan(link, task, accounts.get(task, Account())) for task in tasks]
        return DryRun(names, list(dict.fromkeys(link.notes(items) + notices)))


def _plan(link: Link, task: Task, account: Account) -> Planned:
    item = task.item
    if not task.problem and not item.skipped:
        with link.guard(task):
            preview = link.preview(item)
    if task.problem:
        return Planned(item.name, "refused", item.partitions, None, None, [task.problem])
    messages = account.count(Fate.WAITING, MESSAGES, OFFSETS, ENTRIES)
    objections = account.lasting_objections()
    if item.skipped:
        return Planned(item.name, "skipped", item.partitions, messages, None, [item.skipped], objections)
    size_bytes = None if preview.mean_bytes is None else messages * preview.mean_bytes
    effect = "emptied" if item.is_queue else "read"
    notes = [*preview.notes, *account.waits()]
    return Planned(item.name, effect, item.partitions, messages, size_bytes, notes, objections)


def verify(job: Job, plait: PlaitCluster, notice: Callable[[str], None]) -> dict[str, list[str]]:
    """Return the differences of each name, in the direction in which it was last mirrored."""
    routes = {record.route for record in plait.mirrored().values()}
    directions = {each.direction for each in routes if each.protocol == job.other.protocol}
    if directions:
        directions.add("from")  # which also finds the names that Plait has deleted before a way back
    differences: dict[str, list[str]] = {}
    unmatched = set(job.only)  # the --only patterns that match no name in any direction
    has_gone_back = False
    for direction in sorted(directions, reverse=True):  # "to" comes first
        context = Context(replace(job, direction=direction), plait, notice)
        with open_link(context) as link:
            found = _compare_all(link, has_gone_back)
        if context.is_inbound and has_gone_back:
            for name in found:
                found[name] += _not_returned(context, name)
        elif context.is_inbound and (count := sum(bool(_not_returned(context, name)) for name in found)):
            notice(f"nothing has gone back, so Plait's own messages in {plural(count, 'name')} are no difference")
        if found:
            tell_of_other_names(context)
        has_gone_back = bool(found)
        differences = found | differences
        unmatched &= context.unmatched  # keep only those that matched nothing in this direction either
    if unmatched:
        raise NotFound(f"--only {min(unmatched)!r} matches nothing that was mirrored with {job.other.url}")
    if not differences:
        raise NotFound(f"nothing was mirrored with {job.other.url}, or Plait has since deleted all that was")
    return differences


def _not_returned(context: Context, name: str) -> list[str]:
    """Say so if a name has messages only in Plait, although others in scope have gone back."""
    local = context.local.get(name)
    record = context.mirrored.get(context.key_of(name))
    if local is None or record is None or record.stage != "finished":
        return []
    for status in context.plait.run(Inspect(local.name)):
        only_in_plait = status.messages + status.dead_letters if local.is_queue else status.end - status.copied_end
        if only_in_plait:
            return ["it has not gone back, and has messages only in Plait; if it stays there, pass --exclude"]
    return []


def _compare_all(link: Link, has_gone_back: bool) -> dict[str, list[str]]:
    """Return the differences between the brokers, by name, for the link's direction."""
    context = link.context
    differences = {}
    for name, local in context.local.items():  # Plait's own queues and topics
        record = context.mirrored.get(local.name)
        is_on_this_route = (
            record is not None
            and record.route.direction == context.job.direction
            and context.is_other_broker(record.route)
        )
        if is_on_this_route and not local.is_queue and context.wants(name):
            # Assume for now that this mirrored topic is gone from the source. If the source still lists it, the
            # loop below overwrites this entry.
            differences[name] = ["the source no longer has it"]
    tasks = []
    has_mirrored_name = bool(differences)
    items = link.survey()
    context.surveyed = {item.name for item in items}
    for item in items:
        task = admission.new_task(context, item)
        previous = task.previous
        if previous is None and item.skipped:
            tasks.append(task)
        elif previous is None and has_gone_back and not item.is_queue and item.name not in context.local:
            differences[item.name] = ["Plait has deleted it, or never had it; delete it there, or pass --exclude"]
            has_mirrored_name = True
        elif previous is None:
            differences[item.name] = ["it is not mirrored"]
        elif previous.route.direction != context.job.direction:
            continue
        elif admission.is_same_source(context, task, previous):
            tasks.append(task)
            has_mirrored_name = True
        elif context.is_inbound and item.is_queue:  # it may have been merged with another broker's queue
            tasks.append(task)
        elif context.is_inbound:
            differences[item.name] = [f"Plait's copy is from {previous.route.url}; if that is this broker, use it"]
            has_mirrored_name = True
    if not has_mirrored_name:  # only other names, outside --only, went in this direction
        return {}
    if tasks and (delay_s := link.count_delay_s()):
        context.notice(f"waiting {delay_s:g} s, because the source's counts may be that old")
        time.sleep(delay_s)
    for task in tasks:
        with link.guard(task):
            differences[task.name] = _compare(link, task)
    accounts = link.accounts([task for task in tasks if not task.problem])
    for task in tasks:
        problem = task.problem or (task.previous.problem if task.previous else "")
        differences[task.name] = [problem] if problem else differences[task.name] + accounts[task].objections()
    for line in summarize(list(accounts.values())):
        context.notice(f"{context.job.direction} {context.job.other.url}: {line}")
    return differences


def _compare(link: Link, task: Task) -> list[str]:
    if task.previous is None:  # it is skipped, so only its account matters
        return []
    if task.previous.identity != task.item.identity:  # the source has recreated it since it was mirrored
        raise admission.recreated_error(link.context, task)
    return link.compare(task)
