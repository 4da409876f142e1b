"""`plait context`: save how to reach clusters, and choose one."""

from __future__ import annotations

import getpass
import os
import re
import sys
from typing import Annotated, Any

from cyclopts import App, Parameter
from msgspec.structs import asdict, replace

from plait import BadRequest
from plait.cli.common.completers import ContextName
from plait.cli.common.contexts import Context, ContextError, contexts_path, load_contexts, save_contexts
from plait.cli.common.options import DEFAULT_OPTIONS, Flag, Options
from plait.cli.common.output import emit, print_json, print_table
from plait.cli.common.server import LOGIN_VARIABLES, choose_server
from plait.client.network.address import TLS_SCHEME, parse_target, redact
from plait.client.network.tls import tls_context
from plait.common.exit_codes import print_error
from plait.config.password_file import read_password, read_password_file
from plait.config.paths import expand_home
from plait.wire.addresses import join_address

app = App(name="context", help="Save how to reach clusters, and choose one.")
VALID_NAME = re.compile(r"\w[\w.@-]{0,99}")
File = Annotated[str, Parameter(metavar="FILE", allow_leading_hyphen=True, show_default=False)]
Text = Annotated[str, Parameter(metavar="NAME", show_default=False)]


@app.command
def add(
    name: str,
    /,
    *,
    server: Annotated[str, Parameter(metavar="ADDRESS")],
    namespace: Text = "",
    user: Text = "",
    password_file: File = "",
    token_file: File = "",
    tls_ca: File = "",
    tls_cert: File = "",
    tls_key: File = "",
    replace_: Annotated[Flag, Parameter(name="--replace")] = False,
    json: Flag = False,
) -> None:
    """Save a context. Commands use it only after `plait context use`, or with --context or PLAIT_CONTEXT.

    Parameters
    ----------
    name
        Name of the context, such as prod.
    server
        One or more nodes, separated by commas: HOST:PORT, or plaits://HOST:PORT for TLS.
    namespace
        Namespace of the queues and topics.
    user
        User to log in as. On a terminal, a prompt asks for the password unless --password-file is given.
    password_file
        File from which each command reads the password, or - to store the password from stdin.
    token_file
        File from which each command reads a token, in place of a user and password.
    tls_ca
        PEM file with the CAs to trust. It turns TLS on.
    tls_cert
        PEM file with a client certificate.
    tls_key
        PEM file with the certificate's key.
    replace_
        Replace a context of the same name, including its login.
    json
        Print JSON.
    """
    if not VALID_NAME.fullmatch(name):
        raise ContextError(f"a context name has up to 100 letters, digits and . _ @ -, got {name!r}")
    if name in load_contexts().contexts and not replace_:
        raise ContextError(f"context {name} exists; pass --replace to replace it")
    ca, cert, key = [_absolute(path) for path in (tls_ca, tls_cert, tls_key)]
    try:
        context = _build(server, namespace, user, password_file, ca, cert, key)
    except BadRequest as error:
        raise ContextError(error.message) from None
    if token_file and context.user:
        raise ContextError("a token names its user; pass either --token-file or a user")
    context = replace(context, token_file=_absolute(token_file))
    saved = load_contexts()  # again, because a prompt can take long
    saved.contexts[name] = context
    save_contexts(saved)
    hint = "" if saved.current == name else f"; use it with --context {name}, or run: plait context use {name}"
    emit(Options(json=json), _describe(name, context, saved.current), f"saved context {name}{hint}")


@app.command
def use(name: ContextName = "", /, *, none: Flag = False, json: Flag = False) -> None:
    """Choose the context for all commands that name no server, in every shell and script of this user.

    To choose one for a single shell, set PLAIT_CONTEXT instead.

    Parameters
    ----------
    name
        Name of the context.
    none
        Use no context, so that commands reach 127.0.0.1:4150 again.
    json
        Print JSON.
    """
    if (name and none) or (not name and not none):
        raise ContextError("pass either the name of a context or --none")
    saved = load_contexts()
    line = f"using context {name} ({saved.find(name).server})" if name else "using no context"
    saved.current = name  # empty with --none
    save_contexts(saved)
    emit(Options(json=json), {"current": name or None}, line)
    for variable in ("PLAIT_SERVER", "PLAIT_CONTEXT", *LOGIN_VARIABLES):
        if name and os.environ.get(variable):
            print_error(f"warning: this has no effect while {variable} is set")
            break


@app.command(name="list")
def list_(*, json: Flag = False) -> None:
    """List the contexts.

    Parameters
    ----------
    json
        Print JSON.
    """
    saved = load_contexts()
    rows = [_describe(name, context, saved.current) for name, context in sorted(saved.contexts.items())]
    if json:
        print_json(rows)
    elif rows:
        print_table(rows, ("name", "current", "server", "namespace", "user"))
    else:
        print("no contexts; create one with: plait context add NAME --server ADDRESS")


@app.command
def show(name: ContextName = "", /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Show a context, or without a name, which server a command would reach and why. Passwords are left out.

    Parameters
    ----------
    name
        Name of the context.
    """
    if name:
        saved = load_contexts()
        details = _describe(name, saved.find(name), saved.current)
    else:
        server = choose_server(options)
        details = {"name": None, "server": redact(server.address)}
        if server.context is not None:
            details = _describe(server.context_name, server.context, load_contexts().current)
        details |= {"namespace": server.namespace or None, "chosen_by": server.chosen_by}
    details["file"] = str(contexts_path())
    if options.json:
        print_json(details)
    else:
        rows = [{"setting": key, "value": value} for key, value in details.items() if value is not None]
        print_table(rows, ("setting", "value"))


@app.command
def remove(name: ContextName, /, *, json: Flag = False) -> None:
    """Remove a context and its stored password.

    Parameters
    ----------
    name
        Name of the context.
    json
        Print JSON.
    """
    saved = load_contexts()
    saved.find(name)  # raises if there is no such context
    del saved.contexts[name]
    line = f"removed context {name}"
    if saved.current == name:
        saved.current = ""
        line += "; no context is in use now"
    save_contexts(saved)
    emit(Options(json=json), {"removed": name}, line)


def _absolute(path: str) -> str:
    return os.path.abspath(expand_home(path)) if path else ""


def _build(server: str, namespace: str, user: str, password_file: str, ca: str, cert: str, key: str) -> Context:
    """Build a context from the flags, and check them without connecting. Raises BadRequest."""
    target = parse_target(server)
    scheme = target.scheme
    if ca or cert or key:
        tls_context(scheme, ca or None, cert or None, key or None, context=None)  # only to check the files
        scheme = TLS_SCHEME
    addresses = ",".join(scheme + join_address(*address) for address in target.addresses)
    context = Context(addresses, namespace, user, tls_ca=ca, tls_cert=cert, tls_key=key)
    if login := target.credentials:
        if user or password_file:
            raise BadRequest("the address has a login; remove it, or omit --user and --password-file")
        return replace(context, user=login.user, password=login.password)
    if password_file and not user:
        raise BadRequest("--password-file needs --user")
    if password_file == "-":
        return replace(context, password=read_password(sys.stdin.buffer, "stdin"))
    if password_file:
        path = os.path.abspath(expand_home(password_file))
        read_password_file(path)  # only to check the file
        return replace(context, password_file=path)
    if user and sys.stdin.isatty():
        try:
            return replace(context, password=getpass.getpass(f"Password of {user} (empty to store none): "))
        except (EOFError, UnicodeError):
            raise BadRequest("no valid password was entered; nothing was saved") from None
    return context


def _describe(name: str, context: Context, current: str) -> dict[str, Any]:
    fields = {key: value or None for key, value in asdict(context).items() if key != "password"}
    return {"name": name, "current": name == current, **fields, "stores_password": bool(context.password)}
