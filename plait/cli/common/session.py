"""Run a command with a connected client and map its outcome to an exit code."""

from __future__ import annotations

import inspect
import signal
import sys
from collections.abc import Awaitable, Callable, Sequence
from functools import wraps
from typing import Concatenate, ParamSpec

import trio

from plait import Client, PlaitError, connect
from plait.cli.common.contexts import ContextError
from plait.cli.common.options import Options
from plait.cli.common.output import print_json
from plait.cli.common.server import Server, choose_server
from plait.client.network.address import redact
from plait.common import exit_codes
from plait.common.escaping import escape

CLIENT_NAME = "plait command line"
P = ParamSpec("P")


def connected(command: Callable[Concatenate[Client, P], Awaitable[None]]) -> Callable[P, int]:
    """Run a command `with_client`, using its `options` argument. Callers and cyclopts do not see the client."""
    signature = inspect.signature(command)
    signature = signature.replace(parameters=list(signature.parameters.values())[1:], return_annotation=int)

    @wraps(command)
    def run(*args: P.args, **kwargs: P.kwargs) -> int:
        given = signature.bind(*args, **kwargs)
        given.apply_defaults()
        return with_client(given.arguments["options"], lambda client: command(client, *args, **kwargs))

    run.__signature__ = signature  # type: ignore[attr-defined]  # read by inspect.signature
    return run


def open_client(server: Server) -> connect:
    """Raises BadRequest or ContextError."""
    return connect(server.address, namespace=server.namespace, name=CLIENT_NAME, **server.login_and_tls())


def interrupting_signals() -> list[signal.Signals]:
    """Return SIGINT, and also SIGTERM and SIGHUP unless they are ignored, as by nohup."""
    # Windows has no SIGHUP.
    others = [getattr(signal, name) for name in ("SIGTERM", "SIGHUP") if hasattr(signal, name)]
    return [signal.SIGINT, *(number for number in others if signal.getsignal(number) != signal.SIG_IGN)]


def with_client(
    options: Options, work: Callable[[Client], Awaitable[None]], stop_signals: Sequence[int] = (signal.SIGINT,)
) -> int:
    """Connect, run `work` and return the exit code. An error is printed as one line on stderr."""

    server, reached = choose_server(options), False

    async def connect_and_work() -> None:
        nonlocal reached
        async with open_client(server) as client:
            reached = True
            await work(client)

    async def run_with_timeout() -> None:
        if options.timeout is None:
            await interruptible(connect_and_work, stop_signals)
        else:
            with trio.fail_after(options.timeout):
                await interruptible(connect_and_work, stop_signals)

    try:
        trio.run(run_with_timeout)
    except trio.TooSlowError:
        problem = "the command did not finish" if reached else f"no broker answered at {redact(server.address)}"
        return report_error(
            options, exit_codes.TIMED_OUT, "timed_out", f"{problem} within {options.timeout:g} s (--timeout)"
        )
    except PlaitError as error:
        return report_error(options, exit_codes.for_error(error.code), error.code, error.message)
    except BaseExceptionGroup as group:
        is_from_context = server.context_name and not reached
        note = f" The context is {server.context_name}, chosen by `{server.chosen_by}`." if is_from_context else ""
        return _handle_exception_group(options, group, note)
    return exit_codes.DONE


async def interruptible(work: Callable[[], Awaitable[None]], stop_signals: Sequence[int]) -> None:
    """Run `work`; on a stop signal, cancel it and raise KeyboardInterrupt.

    Python's default handler raises at an arbitrary point, and the exception is lost if that point is a callback.
    """
    interrupted = False
    with trio.open_signal_receiver(*stop_signals) as signals:
        async with trio.open_nursery() as nursery:

            async def wait_for_signal() -> None:
                nonlocal interrupted
                await signals.__anext__()
                interrupted = True
                nursery.cancel_scope.cancel()

            nursery.start_soon(wait_for_signal)
            await work()
            nursery.cancel_scope.cancel()
    if interrupted:
        raise KeyboardInterrupt


def usage_error(message: str) -> int:
    exit_codes.print_error(message)
    return exit_codes.USAGE


def confirm(prompt: str, risk: str = "this cannot be undone") -> int | None:
    """Prompt for confirmation. Return None if the user confirms, otherwise the exit code."""
    if not sys.stdin.isatty():
        return usage_error(f"{risk}; pass --yes to confirm")
    sys.stderr.write(f"{escape(prompt)} [y/N] ")
    sys.stderr.flush()
    if sys.stdin.readline().strip().lower() in ("y", "yes"):
        return None
    return usage_error("cancelled")


def _handle_exception_group(options: Options, group: BaseExceptionGroup[BaseException], note: str) -> int:
    """Map an exception group to an exit code. Interruptions take precedence; unexpected errors are re-raised."""
    causes = list(exit_codes.leaf_exceptions(group))
    for cause in causes:
        if isinstance(cause, KeyboardInterrupt | BrokenPipeError):
            raise cause
    for cause in causes:
        if isinstance(cause, PlaitError):
            return report_error(
                options,
                exit_codes.for_error(cause.code),
                cause.code,
                f"{cause.message.rstrip('.')}.{note}" if note else cause.message,
            )
        if isinstance(cause, ContextError):
            return usage_error(str(cause))
        if isinstance(cause, UnicodeEncodeError):
            return usage_error(
                f"{cause.object!a:.80} is not valid {cause.encoding} text; check the locale's encoding"
            )
        if isinstance(cause, OSError):
            exit_codes.drop_output()
            return report_error(options, exit_codes.FAILED, "io_error", f"input or output failed: {cause}")
    raise group


def report_error(options: Options, exit_code: int, code: str, message: str) -> int:
    if options.json:
        print_json({"error": code, "message": message}, sys.stderr)
    else:
        exit_codes.print_error(f"{message} [{code}]")
    return exit_code
