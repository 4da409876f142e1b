"""The broker process.

It configures the process, and runs the node (server/lifecycle.py) or the supervisor of several shards
(server/shards/).
"""

from __future__ import annotations

import errno
import gc
import os
import signal
import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from plait.common import exit_codes
from plait.common.allocator import reuse_large_buffers
from plait.config.settings import Settings, SettingsError, check_spelling, unknown_variables
from server.shards.count import joined_shards, shard_count
from server.startup.descriptors import raise_descriptor_limit
from server.startup.plan import (
    LISTENERS,
    StartupPlan,
    plan_startup,
)
from server.startup.testing import check_testing

if TYPE_CHECKING:
    from server.shards.link import SupervisorLink

PROFILE_VARIABLE = "PLAIT_PROFILE"
"""Environment variable naming the file to which the broker writes cProfile data at exit."""


def serve(settings: Settings) -> int:
    """Run a broker until it gets SIGTERM or SIGINT. Returns the process's exit code."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # with TLS, it later reloads the certificates
    raise_descriptor_limit()
    try:
        check_spelling(os.environ)
        plan = plan_startup(settings)
        count = shard_count(settings)
        check_testing(settings)
    except OSError as error:
        exit_codes.print_error(_format_error(error, settings))
        return exit_codes.FAILED
    except SettingsError as error:
        for name, hint in unknown_variables(os.environ).items():  # a misspelled variable may be the cause
            exit_codes.print_error(f"warning: unknown variable {name} is ignored; {hint}")
        exit_codes.print_error(str(error))
        return exit_codes.USAGE
    gc.disable()  # until startup is done (garbage_collection.py): imports create many objects but no garbage
    reuse_large_buffers()
    _start_logging(settings, plan)
    return _report_errors(settings, partial(_run_host, settings, plan, count))


def _run_host(settings: Settings, plan: StartupPlan, count: int) -> int:
    from server.peer_guard import with_own_secret

    plan = with_own_secret(settings, plan)
    # A *shard* is one of several nodes on a host. Shards that joined in an earlier run need the supervisor too.
    if count > 1 or joined_shards(settings.data):
        return _supervise(settings, plan, count)
    return _run(settings, plan)


def _start_logging(settings: Settings, plan: StartupPlan) -> None:
    # structlog imports rich for coloured tracebacks, which are unused here and cost 45 ms at startup.
    sys.modules.setdefault("rich", None)  # type: ignore[arg-type]  # None blocks the import
    import structlog

    from server import logging

    logging.configure(settings.log.format, settings.log.level)
    for name, hint in unknown_variables(os.environ).items():
        structlog.get_logger("plait.serve").warning("unknown variable ignored", variable=name, fix=hint)
    for warning in plan.warnings:
        structlog.get_logger("plait.serve").warning("not guarded", why=warning)


def _supervise(settings: Settings, plan: StartupPlan, count: int) -> int:
    from importlib import import_module

    from server.shards.supervisor import Supervisor

    supervisor = Supervisor(settings, plan, count, _run)
    protocols = {name.removesuffix("_internal") for name in plan.addresses.clients}
    for module in ("node.node", *(f"gateways.{protocol}.server" for protocol in sorted(protocols))):
        import_module(module)  # once, instead of in each shard
    return supervisor.run()


def _run(settings: Settings, plan: StartupPlan, link: SupervisorLink | None = None) -> int:
    """Run the broker, or one of its shards, and return the exit code."""
    import trio

    from server import logging

    profile = os.environ.get(PROFILE_VARIABLE, "")
    if link is not None:
        logging.configure(settings.log.format, settings.log.level, link.shard.number)
        if profile:
            profile = f"{profile}.{link.shard.number}"

    def run() -> None:
        from server.lifecycle import serve_node

        trio.run(serve_node, settings, plan, link)

    work = partial(_report_errors, settings, run)
    return _run_profiled(work, profile) if profile else work()


def _report_errors(settings: Settings, work: Callable[[], int | None]) -> int:
    """Return the exit code of `work`, and print an expected error as one line."""
    from plait.wire.errors import PlaitError
    from replication.storage.damage import StorageFailed, StorageLocked

    expected = (OSError, PlaitError, SettingsError, StorageFailed, StorageLocked)
    try:
        return work() or exit_codes.DONE
    except KeyboardInterrupt:  # interrupted before the event loop started
        return exit_codes.INTERRUPTED
    except (*expected, BaseExceptionGroup) as error:
        causes = list(exit_codes.leaf_exceptions(error))
        if any(isinstance(cause, KeyboardInterrupt) for cause in causes):
            return exit_codes.INTERRUPTED
        if not all(isinstance(cause, expected) for cause in causes):
            raise
        if isinstance(causes[0], SettingsError):
            exit_codes.print_error(str(causes[0]))
            return exit_codes.USAGE
        exit_codes.print_error(_format_error(causes[0], settings))
        return exit_codes.FAILED
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)  # a late SIGTERM must not change the exit code


def _run_profiled(work: Callable[[], int], file: str) -> int:
    import cProfile

    profile = cProfile.Profile()
    try:
        return profile.runcall(work)
    finally:
        profile.dump_stats(file)


def _format_error(error: BaseException, settings: Settings) -> str:
    """Format a fatal error as one line, with the fix if one is known."""
    if not isinstance(error, OSError):
        return f"{os.path.abspath(settings.data)}: {error}"
    endpoint = settings.native
    flag = "--native"
    if error.filename2:  # a failed bind: `filename` is the listener's setting, and `filename2` its address
        endpoint = error.filename2
        setting = error.filename if error.filename in LISTENERS else "peer"
        flag = "--" + setting.replace("_", "-")
    is_about_file = error.filename and not error.filename2
    if error.errno == errno.EADDRINUSE:
        return f"{endpoint} is in use by another program; choose another address with {flag}"
    if error.errno in (errno.EADDRNOTAVAIL, errno.EACCES) and not is_about_file:
        return f"cannot listen on {endpoint}: {error.strerror}; choose another address with {flag}"
    if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOTDIR, errno.EEXIST, errno.ENOENT):
        # The ready file is first written under a temporary name, READY_FILE.PID.tmp.
        if settings.ready_file and str(error.filename).startswith(f"{settings.ready_file}."):
            return f"cannot write {settings.ready_file}: {error.strerror}; choose another path with --ready-file"
        return f"cannot use {error.filename or settings.data}: {error.strerror}; choose a folder with --data"
    return f"operating system error: {error}"
