"""`plait mirror`: move a live system from another broker to Plait, or back.

A "name" here is one mirrored queue, topic or stream. To finish a name ends its mirroring, and opens the copy to
publishers. A "run" is one execution of `plait mirror from` or `to`, and a "route" is a direction with a URL.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Annotated

import trio
from cyclopts import App, Group, Parameter
from msgspec import to_builtins

from plait import Client
from plait.cli.common.options import DEFAULT_OPTIONS, IN_SECONDS, Flag, Options
from plait.cli.common.output import emit, print_json, print_line, print_table
from plait.cli.common.server import Server, choose_server
from plait.cli.common.session import interrupting_signals, open_client, usage_error, with_client
from plait.common import exit_codes
from plait.common.allocator import reuse_large_buffers
from plait.common.plural import plural
from plait.config.password_file import read_password_file, space_warning
from plait.config.paths import expand_home
from plait.tools.mirror import finish_request, inspection
from plait.tools.mirror.cluster import PlaitCluster
from plait.tools.mirror.context import Job
from plait.tools.mirror.endpoint import Endpoint, parse_endpoint
from plait.tools.mirror.engine import run_mirror
from plait.tools.mirror.grouping import group_by_text
from plait.tools.mirror.kafka.settings import read_properties
from plait.tools.mirror.link import MirrorError
from plait.tools.mirror.reporter import BLOCKED, STOPPED, Reporter
from plait.wire.errors import BadRequest, PlaitError
from plait.wire.mirror.operations import Listing, ListMirrors
from plait.wire.mirror.registry import Direction, Mirrored

app = App(name="mirror", help="Move live queues and topics from another broker, or back.")

CLEAN_UP_TIMEOUT_S = 5.0
"""Time limit for cleaning up after an interrupt."""
THREAD_SWITCH_S = 0.001
"""Python's thread switch interval, lowered from its default of 5 ms.

A request passes between threads several times. Each time it can wait this long for the GIL, which the thread that
reads records rarely releases.
"""
YOUNG_OBJECTS_MAX = 50_000
"""The garbage collector's threshold.

It exceeds the objects that one read creates, so those are freed before a collection visits them.
"""
DIFFERENCES_SHOWN = 10
"""How many differences are printed for each queue or topic. The JSON has all."""

Url = Annotated[
    str,
    Parameter(
        env_var="PLAIT_MIRROR_URL", help="The other broker: kafka://, amqp://, redis:// or an SQS endpoint."
    ),
]
Patterns = Annotated[list[str] | None, Parameter(negative="", metavar="NAME")]
File = Annotated[str | None, Parameter(metavar="FILE")]


@Parameter(name="*", group=Group("Other broker"))
@dataclass(frozen=True)
class OtherBroker:
    only: Annotated[Patterns, Parameter(help="Take only this name or pattern. Repeatable.")] = None
    exclude: Annotated[Patterns, Parameter(help="Leave out this name or pattern. Repeatable.")] = None
    password_file: Annotated[File, Parameter(help="Holds the password of the URL's user.")] = None
    tls_ca: Annotated[File, Parameter(help="The CA of its certificate.")] = None
    tls_cert: Annotated[File, Parameter(help="A client certificate for it.")] = None
    tls_key: Annotated[File, Parameter(help="That certificate's key.")] = None
    command_config: Annotated[File, Parameter(help="A Kafka client's properties, for TLS and SASL.")] = None
    management: Annotated[
        str | None, Parameter(metavar="URL", help="RabbitMQ's HTTP API. Default: port 15672, or 15671 with TLS.")
    ] = field(default=None, repr=False)
    gateway: Annotated[
        str | None,
        Parameter(
            env_var="PLAIT_MIRROR_GATEWAY",
            metavar="URL",
            help="Plait's address and login in that protocol. Default: as for --server.",
        ),
    ] = field(default=None, repr=False)


@Parameter(name="*")
@dataclass(frozen=True)
class Mode:
    once: Annotated[Flag, Parameter(help="Copy what exists, finish it and exit.")] = False
    dry_run: Annotated[Flag, Parameter(help="List what would be copied or refused. Change nothing.")] = False
    force: Annotated[Flag, Parameter(help="Continue after an error that says so. With --once, finish anyway.")] = (
        False
    )


DEFAULT_OTHER = OtherBroker()
DEFAULT_MODE = Mode()


@app.command(name="from")
def from_(
    url: Url,
    /,
    *,
    mode: Mode = DEFAULT_MODE,
    other: OtherBroker = DEFAULT_OTHER,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Copy from another broker, and follow it until `plait mirror finish`.

    Topics and streams are read, and queues are emptied. To resume, run it again. Needs an administrator.
    """
    return _with_job("from", url, mode, other, options, _preview if mode.dry_run else _copy)


@app.command
def to(
    url: Url,
    /,
    *,
    mode: Mode = DEFAULT_MODE,
    other: OtherBroker = DEFAULT_OTHER,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Copy what was published to Plait back to another broker."""
    return _with_job("to", url, mode, other, options, _preview if mode.dry_run else _copy)


@app.command
def verify(url: Url, /, *, other: OtherBroker = DEFAULT_OTHER, options: Options = DEFAULT_OPTIONS) -> int:
    """Compare both brokers, and exit with 1 if they differ."""
    # "from" is only a placeholder: each name is compared in the direction in which it was mirrored.
    return _with_job("from", url, DEFAULT_MODE, other, options, _verify)


@app.command
def finish(
    *names: str,
    force: Flag = False,
    quiet_for: Annotated[float, IN_SECONDS] = 2.0,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """End the mirroring, and open the copies to publishers.

    Refuses while clients use the source, or anything there is not accounted for.

    Parameters
    ----------
    names
        Names or patterns. Default: all.
    force
        Finish anyway, also if the mirror or the source is down.
    quiet_for
        For how long the source must not change.
    """

    def work(plait: PlaitCluster) -> None:
        finished = finish_request.finish(
            plait, list(names), round(quiet_for * 1_000), force, exit_codes.print_error
        )
        emit(
            options,
            {"finished": finished},
            f"finished {plural(len(finished), 'name')}" if finished else "already finished",
        )

    return _in_thread(options, work)


@app.command
def status(*names: str, options: Options = DEFAULT_OPTIONS) -> int:
    """Show the state and lag of mirrored names.

    Parameters
    ----------
    names
        Names or patterns. Default: all.
    """

    def work(plait: PlaitCluster) -> None:
        listing = plait.run(ListMirrors())
        chosen = sorted(
            finish_request.select(plait, listing.names or [], list(names)), key=lambda mirrored: mirrored.name
        )
        rows = [_status_row(mirrored, listing) for mirrored in chosen]
        if options.json:
            print_json(rows)
            return
        if not rows:
            print_line("nothing is mirrored; start with: plait mirror from URL")
            return
        print_table(rows, ("name", "direction", "url", "state", "lag"))
        problems = [f"{mirrored.name}: {mirrored.problem}" for mirrored in chosen if mirrored.problem]
        for mirrored in chosen:
            is_copied = mirrored.stage != "finished" and not mirrored.problem
            if is_copied and (problem := _run_problem(mirrored.run, listing)):
                problems.append(f"{mirrored.route.direction} {mirrored.route.url}: {problem}")
        for problem in dict.fromkeys(problems):
            print_line(problem)

    return _in_thread(options, work)


def _run_problem(run: str, listing: Listing) -> str:
    return "the mirror is not running" if run in listing.stopped_runs else listing.problems.get(run, "")


def _status_row(mirrored: Mirrored, listing: Listing) -> dict[str, object]:
    state: str = mirrored.stage
    if mirrored.problem:
        state = "failed"
    elif mirrored.stage == "following" and mirrored.run in listing.stopped_runs:
        state = STOPPED
    elif mirrored.stage == "following" and mirrored.run in listing.outages:
        outage = listing.outages[mirrored.run]
        state = next((word for word in (BLOCKED, STOPPED) if outage.startswith(word)), "reconnecting")
    route = mirrored.route
    return {
        "name": mirrored.name,
        "direction": route.direction,
        "url": route.url,
        "state": state,
        "lag": mirrored.lag if state == "following" else None,
        "problem": mirrored.problem,
    }


def _with_job(
    direction: Direction,
    url: str,
    mode: Mode,
    other: OtherBroker,
    options: Options,
    work: Callable[[Job, PlaitCluster, Options], None],
) -> int:
    try:
        job = Job(
            direction=direction,
            other=_other_endpoint(url, other),
            gateway=_parse_option("--gateway", other.gateway),
            management=_parse_option("--management", other.management),
            only=other.only or [],
            exclude=other.exclude or [],
            once=mode.once,
            force=mode.force,
        )
    except BadRequest as error:
        return usage_error(error.message)
    if job.gateway is not None and job.gateway.protocol != job.other.protocol:
        return usage_error("--gateway (PLAIT_MIRROR_GATEWAY) must have the protocol of the other broker")
    if job.management is not None and not (job.other.protocol == "amqp" and job.management.url.startswith("http")):
        return usage_error("--management is for RabbitMQ, as in http://HOST:15672")
    return _in_thread(options, lambda plait: work(job, plait, options))


def _parse_option(flag: str, url: str | None) -> Endpoint | None:
    try:
        return parse_endpoint(url) if url else None
    except BadRequest as error:
        raise BadRequest(f"{flag}: {error.message}") from None


def _other_endpoint(url: str, other: OtherBroker) -> Endpoint:
    endpoint = parse_endpoint(url)
    if other.command_config:
        if endpoint.protocol != "kafka":
            raise BadRequest("--command-config is only for Kafka")
        endpoint = replace(endpoint, options=read_properties(expand_home(other.command_config)) | endpoint.options)
    if other.password_file:
        password = read_password_file(expand_home(other.password_file))
        if warning := space_warning(password, other.password_file):
            exit_codes.print_error(warning)
        endpoint = replace(endpoint, password=password)
    ca, cert, key = (expand_home(path) if path else None for path in (other.tls_ca, other.tls_cert, other.tls_key))
    if ca or cert or key:
        endpoint = replace(endpoint, has_tls=True, tls_ca=ca, tls_cert=cert, tls_key=key)
        endpoint.tls_context()  # refuses unreadable files
    return endpoint


def _in_thread(options: Options, work: Callable[[PlaitCluster], None]) -> int:
    """Run blocking `work` in a thread, and return the exit code.

    A signal or --timeout ends the process at once, because the thread cannot be stopped, and a mirror is safe to
    kill.
    """

    async def connected(client: Client) -> None:
        deadline_s = trio.current_effective_deadline()
        server = choose_server(options)
        plait = PlaitCluster(client, server.address, server.login_and_tls())
        try:
            await trio.to_thread.run_sync(work, plait, abandon_on_cancel=True)
        except trio.Cancelled:
            has_timed_out = trio.current_time() >= deadline_s
            with trio.move_on_after(CLEAN_UP_TIMEOUT_S, shield=True), suppress(PlaitError):
                await _clean_up(plait, server)
            exit_codes.print_error(
                f"{'timed out' if has_timed_out else 'interrupted'}; `plait mirror status` shows what is left"
            )
            sys.stderr.flush()
            os._exit(exit_codes.TIMED_OUT if has_timed_out else exit_codes.INTERRUPTED)

    return with_client(options, connected, interrupting_signals())


async def _clean_up(plait: PlaitCluster, server: Server) -> None:
    """Run the `on_interrupt` hook, on a new connection, because the command's own has been cancelled."""
    if plait.on_interrupt is not None:
        async with open_client(server) as client:
            reconnected = PlaitCluster(client, server.address, server.login_and_tls())
            await trio.to_thread.run_sync(plait.on_interrupt, reconnected, abandon_on_cancel=True)


def _copy(job: Job, plait: PlaitCluster, options: Options) -> None:
    reuse_large_buffers()
    sys.setswitchinterval(THREAD_SWITCH_S)
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    reporter = Reporter(plait)
    with reporter.running():
        run_mirror(job, plait, reporter)
    tasks = reporter.tasks.values()
    finished = [task.name for task in tasks if task.is_finished]
    failed = {task.name: task.problem or "; ".join(task.objections) for task in tasks if not task.is_finished}
    copied = sum(task.copied for task in tasks)
    summary = f"copied {plural(copied, 'message')}, and finished {plural(len(finished), 'name')}"
    emit(options, {"copied": copied, "finished": finished, "failed": failed}, summary)
    objections = group_by_text({task.name: task.objections for task in tasks})
    for line in objections:
        reporter.notice(f"cannot finish {line}")
    if failed:
        advice = "; run it again once that has changed, or with --force to finish anyway" if objections else ""
        raise MirrorError(f"{plural(len(failed), 'name')} failed{advice}")


def _preview(job: Job, plait: PlaitCluster, options: Options) -> None:
    plan = inspection.dry_run(job, plait)
    if options.json:
        print_json(to_builtins(plan))
    else:
        print_table(to_builtins(plan.names), ("name", "source", "partitions", "messages", "bytes"))
        print()
        notes = group_by_text({planned.name: planned.notes for planned in plan.names})
        objections = group_by_text({planned.name: planned.objections for planned in plan.names})
        for line in [*notes, *plan.notes, *(f"cannot finish {line}" for line in objections)]:
            print_line(line)
    refused = sum(1 for planned in plan.names if planned.source == "refused")
    if refused:
        raise MirrorError(f"{plural(refused, 'name')} would be refused; --exclude leaves one out")
    unfinishable = sum(1 for planned in plan.names if planned.objections)
    if unfinishable:
        raise MirrorError(f"{plural(unfinishable, 'name')} could be finished only with --force")


def _verify(job: Job, plait: PlaitCluster, options: Options) -> None:
    by_name = inspection.verify(job, plait, exit_codes.print_error)
    if options.json:
        print_json(by_name)
    else:
        for name, differences in sorted(by_name.items()):
            for line in differences[:DIFFERENCES_SHOWN] or ["no difference"]:
                print_line(f"{name}: {line}")
            if len(differences) > DIFFERENCES_SHOWN:
                print_line(f"{name}: and {len(differences) - DIFFERENCES_SHOWN:,} more")
    differing = sum(1 for differences in by_name.values() if differences)
    if differing:
        raise MirrorError(f"the brokers differ in {plural(differing, 'name')}")
