"""The command tree of `plait`. Commands are imported on first use to keep startup fast."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Annotated

from cyclopts import App, CycloptsError, Parameter, UnusedCliTokensError

from plait.cli.commands.serve import run_serve
from plait.cli.common.contexts import ContextError
from plait.common import exit_codes
from plait.version import __version__

COMPLETE = "__complete"
"""The hidden command of cyclopts that completes a word."""
GLOBAL_FLAGS = {"--server": True, "--context": True, "--namespace": True, "--timeout": True, "--json": False}
"""Flags that may also precede the command, mapped to whether they take a value."""
COMMANDS = {
    "top": (
        "plait.cli.commands.top:top",
        "Show live rates, backlog and status.\n\n"
        "Lists queues, topics and subscriptions. A subscription's backlog is its lag. Keys: q quits, s changes "
        "the order, w shows only what is stuck, and the arrow and page keys scroll.",
    ),
    "topic": ("plait.cli.commands.topic:app", "Manage topics."),
    "queue": ("plait.cli.commands.queue:app", "Manage queues and their messages."),
    "job": ("plait.cli.commands.job:app", "List, show, cancel and retry jobs."),
    "exchange": ("plait.cli.commands.exchange:app", "Manage exchanges and publish to them."),
    "policy": ("plait.cli.commands.policy:app", "Manage settings by name pattern."),
    "quota": ("plait.cli.commands.quota:app", "Limit what a user or namespace may use."),
    "cluster": ("plait.cli.commands.cluster:app", "Show cluster status and settings."),
    "node": ("plait.cli.commands.node:app", "Drain, reactivate and remove nodes."),
    "subscription": ("plait.cli.commands.subscription:app", "Manage the subscriptions of a topic."),
    "user": ("plait.cli.commands.user:app", "Manage users and their permissions."),
    "issuer": ("plait.cli.commands.issuer:app", "Trust the tokens of identity providers."),
    "namespace": ("plait.cli.commands.namespace:app", "Manage namespaces."),
    "group": ("plait.cli.commands.group:app", "List and describe consumer groups."),
    "transaction": ("plait.cli.commands.transaction:app", "List, describe and abort transactions."),
    "publish": (
        "plait.cli.commands.publish:publish",
        "Publish a message or a file of messages.\n\n"
        "Publishes MESSAGE, or each line of a file, to a queue or topic. Returns once all messages are synced "
        "to disk. Retries after a lost connection create no duplicates.",
    ),
    "consume": (
        "plait.cli.commands.consume:consume",
        "Print the messages of a queue or topic.\n\n"
        "Stops when none are left. Queue messages are acknowledged once they are written, even to a pipe that "
        "is never read. To take only some, use --max instead of `| head`.",
    ),
    "worker": (
        "plait.cli.commands.worker:worker",
        "Run the handlers of a plait.Worker.\n\n"
        "Imports TARGET from the current directory. SIGTERM or Ctrl-C lets running handlers finish; a second "
        "signal exits at once.",
    ),
    "relay": (
        "plait.cli.commands.relay:relay",
        "Send the rows of a database's outbox.\n\n"
        "Runs until SIGTERM or Ctrl-C. Any number of relays can serve one database. Needs the extra `sqlalchemy`.",
    ),
    "recover": (
        "plait.cli.commands.recover:recover",
        "Recover from a lost quorum or damaged storage.\n\n"
        "Turns the data directory of a stopped node into a new one-node cluster that other nodes can join. Shows "
        "what may be lost and asks for confirmation first. The old files are kept.",
    ),
    "backup": (
        "plait.cli.commands.backup:backup",
        "Copy a running cluster to a directory or an archive.\n\n"
        "Copies definitions, users, messages and offsets of all namespaces. Needs an administrator.",
    ),
    "restore": (
        "plait.cli.commands.restore:restore",
        "Load a backup into an empty cluster, or bring back a queue or topic.\n\n"
        "Verifies the backup before it writes anything. To resume an interrupted restore, run it again.",
    ),
    "apply": (
        "plait.cli.commands.definitions:apply",
        "Make the cluster's definitions match a file.\n\n"
        "Creates and changes queues, topics, exchanges, bindings, policies, users, permissions and quotas. "
        "Changes nothing if the file is invalid or messages would be lost. Needs an administrator.",
    ),
    "export": (
        "plait.cli.commands.definitions:export",
        "Print the cluster's definitions as a file for `plait apply`.\n\n"
        "Leaves out passwords and access keys. With --namespace, prints only that namespace.",
    ),
    "import": ("plait.cli.commands.importer:app", "Import another broker's definitions."),
    "mirror": ("plait.cli.commands.mirror:app", "Move live queues and topics from another broker, or back."),
    "bench": ("plait.cli.commands.bench.single:app", "Run benchmarks on this machine."),
    "context": ("plait.cli.commands.context:app", "Save how to reach clusters."),
    "completion": (
        "plait.cli.completion:completion",
        "Print a shell completion script.\n\n"
        "bash: plait completion bash > ~/.plait.bash, and source that in ~/.bashrc\n\n"
        "zsh: plait completion zsh > ~/.plait.zsh, and source that in ~/.zshrc after compinit\n\n"
        "fish: plait completion fish > ~/.config/fish/completions/plait.fish, after creating that directory",
    ),
}
"""Where each command is defined, and its help."""


def build(serve: Callable[..., None] | None = None) -> App:
    """Build the command tree. Shell completion passes its own `serve`, which declares the broker's flags."""
    app = App(
        name="plait",
        help="Plait, a distributed message broker. Run a broker and manage its topics and queues.",
        help_epilogue=(
            "A DURATION has units: 30s, 5min, 1h30m, 2 days. A SIZE is bytes or has a unit: 1G, 512MiB.\n\n"
            "Exit codes: 0 success, 1 error, 2 invalid usage, 3 broker unavailable, 4 timed out, 130 interrupted."
        ),
        help_format="plaintext",
        version=__version__,
        result_action="return_value",
        exit_on_error=False,
        print_error=False,
        suppress_keyboard_interrupt=False,
    )
    app.command(serve or _serve, name="serve")
    for name, (location, text) in COMMANDS.items():
        app.command(location, name=name, help=text)
    return app


def run(arguments: Sequence[str], build_app: Callable[[], App] = build) -> int:
    """Run a command and return its exit code. Usage errors are printed to stderr."""
    try:
        result = build_app()(move_global_flags(arguments))
    except CycloptsError as error:
        exit_codes.print_error(_format_error(error))
        return exit_codes.USAGE
    except ContextError as error:
        exit_codes.print_error(str(error))
        return exit_codes.USAGE
    except KeyboardInterrupt:
        return exit_codes.INTERRUPTED
    except BrokenPipeError:  # the reader of a stream of messages has left (common/pipes.py)
        exit_codes.drop_output()
        return exit_codes.DONE
    return result if isinstance(result, int) else exit_codes.DONE


def _format_error(error: CycloptsError) -> str:
    if isinstance(error, UnusedCliTokensError) and error.unused_tokens:
        return f"unexpected argument {error.unused_tokens[0]!r}; quote values that contain spaces, or see --help"
    # Restyle cyclopts's message like Plait's own: a lower-case start, no full stop, and a pointer to --help.
    message = str(error).replace(", ...", " and more")
    hint = " See --help" if message.endswith("?") else "; see --help"
    return f"{message[:1].lower()}{message[1:].rstrip('.')}{hint}"


def move_global_flags(arguments: Sequence[str]) -> list[str]:
    """Move global flags from before the command to after it, where the parser expects them."""
    rest = list(arguments)
    if rest[:1] == [COMPLETE] and len(rest) > 1:
        # The word being completed must stay last. It may be the value of a flag before it, so that stays too.
        tail_words = 2 if rest[-2].startswith("-") else 1
        return [COMPLETE, *move_global_flags(rest[1:-tail_words]), *rest[-tail_words:]]
    front: list[str] = []
    while rest:
        name, equals, _ = rest[0].partition("=")
        if name not in GLOBAL_FLAGS:
            break
        front.append(rest.pop(0))
        value_follows = GLOBAL_FLAGS[name] and not equals
        if value_follows and rest:
            front.append(rest.pop(0))
    end = rest.index("--") if "--" in rest else len(rest)
    return rest[:end] + front + rest[end:]


def _serve(*flags: Annotated[str, Parameter(show=False, allow_leading_hyphen=True)]) -> int:
    """Run a broker; `plait serve --help` shows its settings."""
    return run_serve(flags)
