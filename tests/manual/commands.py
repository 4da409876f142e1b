"""Generate the table of commands from the command tree."""

from __future__ import annotations

import re
from collections.abc import Iterator

from cyclopts import App

from plait.cli.app import build
from tests.manual.markdown import from_help, table

LINKS = {
    "[Settings](settings.md)": ["serve"],
    "[Cluster settings](settings.md#cluster-settings)": ["cluster settings", "cluster set"],
    "[Live figures](cli.md#live-figures)": ["top"],
    "[Contexts](cli.md#contexts)": ["context"],
    "[Shell completion](cli.md#shell-completion)": ["completion"],
    "[Benchmarks](benchmarks.md)": ["bench"],
    "[Browsing](../guides/browsing-messages.md)": ["queue peek", "queue pending", "queue trace", "topic peek"],
    "[Purge and claim](../guides/browsing-messages.md)": ["queue purge", "queue claim"],
    "[Export and import](queue-export.md)": ["queue export", "queue import"],
    "[Redrive](../guides/dead-letter-queues.md#redrive-dead-letters)": ["queue redrive"],
    "[Exchanges](../guides/exchanges.md#command-line)": ["exchange"],
    "[Importing](exchanges.md#import-rabbitmq-definitions)": ["import"],
    "[Policies](../guides/policies.md)": ["policy"],
    "[Subscriptions](../guides/subscriptions.md)": ["subscription"],
    "[Consumer groups](../guides/subscriptions.md#consumer-groups)": ["group"],
    "[Transactions](../guides/transactions.md)": ["transaction"],
    "[Workers](workers.md#running-and-stopping)": ["worker"],
    "[Quotas](../operations/quotas.md)": ["quota"],
    "[Definitions](../operations/definitions.md)": ["apply", "export"],
    "[Tokens](../operations/tokens.md)": ["issuer"],
    "[Users](../operations/users.md)": ["user"],
    "[Access keys](../operations/users.md#access-keys)": ["user key"],
    "[Permissions](../operations/permissions.md)": ["user grant", "user revoke"],
    "[Namespaces](../operations/permissions.md#namespaces)": ["namespace"],
    "[Monitoring](../operations/monitoring.md#cluster-status)": ["cluster status"],
    "[Clustering](../operations/clustering.md#drain-or-remove-a-node)": ["node"],
    "[Disaster recovery](../operations/disaster-recovery.md)": ["recover"],
    "[Backup](../operations/backup.md)": ["backup", "restore"],
    "[Archives](../operations/archive.md)": ["backup", "restore"],
}
"""Pages, and the commands that they explain."""


def walk(app: App, prefix: str = "") -> Iterator[tuple[str, App]]:
    """Yield the commands and subcommands by name."""
    for name in sorted(app):
        if not name.startswith("-") and app[name].show:
            yield prefix + name, app[name]
            yield from walk(app[name], f"{prefix}{name} ")


def arguments_of(command: App) -> Iterator[str]:
    """Yield the positional arguments and the required flags."""
    for argument in command.assemble_argument_collection() if command.default_command else ():
        if argument.show and argument.index is not None:
            name = argument.name.lstrip("-").upper().replace("|", "_OR_") + (
                "..." if argument.is_var_positional() else ""
            )
            yield name if argument.required or argument.is_var_positional() else f"[{name}]"
        elif argument.show and argument.required:
            yield f"{argument.name} ..."


def row(name: str, command: App) -> tuple[str, str]:
    usage = " ".join(["plait", name, *arguments_of(command)])
    summary = " ".join(command.help.partition("\n\n")[0].split())
    summary = from_help(re.sub(r"(?<=for example: )(.+)\.$", r"`\1`.", summary))
    links = " and ".join(link for link, names in LINKS.items() if name in names)
    return f"`{usage}`" if " " in name else f"**`{usage}`**", f"{summary} See {links}." if links else summary


def parts() -> dict[str, str]:
    commands = dict(walk(build()))
    unknown = {name for names in LINKS.values() for name in names} - commands.keys()
    assert not unknown, f"links for unknown commands: {unknown}"
    return {"commands": table(("Command", "Purpose"), (row(*each) for each in commands.items()))}
