"""Chooses the server of a command from its flags, the environment and the contexts.

A context is a saved address with its login (see `plait context`). It applies as a whole or not at all, so its
credentials go only to its own server.
"""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from typing import Any

from plait.cli.common.contexts import Context, ContextError, load_contexts
from plait.cli.common.options import DEFAULT_SERVER, Options
from plait.client.network.tokens import token_in_file
from plait.config.password_file import PasswordFile

LOGIN_VARIABLES = ("PLAIT_USER", "PLAIT_TOKEN", "PLAIT_TOKEN_FILE")


@dataclass(frozen=True)
class Server:
    address: str = field(repr=False)
    namespace: str
    chosen_by: str
    """The flag or variable that chose it, "plait context use" or "default"."""
    context_name: str = ""
    context: Context | None = None

    def login_and_tls(self) -> dict[str, Any]:
        """Return arguments for `plait.connect`. Raises BadRequest or ContextError."""
        context = self.context
        if context is None:
            return {}
        assert self.address == context.server, "a context's credentials go only to its own server"
        password = PasswordFile(context.password_file) if context.password_file else context.password
        tls = {name: getattr(context, name) or None for name in ("tls_ca", "tls_cert", "tls_key")}
        if context.token_file:
            return {"token": token_in_file(context.token_file), **tls}
        if context.user and not password:
            # `plait.connect` will read the password from the environment.
            has_password = os.environ.get("PLAIT_PASSWORD") or os.environ.get("PLAIT_PASSWORD_FILE")
            is_for_other_user = os.environ.get("PLAIT_USER", "") not in ("", context.user)
            if not has_password or is_for_other_user:
                raise ContextError(
                    f"context {self.context_name} stores no password for user {context.user}; set PLAIT_PASSWORD "
                    "or PLAIT_PASSWORD_FILE, and leave PLAIT_USER unset"
                )
            return {"user": context.user, **tls}
        return {"user": context.user, "password": password, **tls}


def choose_server(options: Options) -> Server:
    """Take the server from a flag, the environment, the current context or the default, in that order.

    Raises ContextError.
    """
    if options.server is not None and options.context is not None:
        raise ContextError("--server and --context each name a server; pass only one")
    namespace = options.namespace
    if options.context is not None:  # only --namespace overrides this context's namespace, not PLAIT_NAMESPACE
        return _from_context(options.context, namespace, "--context")
    if namespace is None:
        namespace = os.environ.get("PLAIT_NAMESPACE")
    if options.server is not None:
        return Server(options.server, namespace or "", "--server")
    address = os.environ.get("PLAIT_SERVER")
    if address is not None:
        return Server(address, namespace or "", "PLAIT_SERVER")
    if name := os.environ.get("PLAIT_CONTEXT"):
        return _from_context(name, namespace, "PLAIT_CONTEXT")
    # A login in the environment is meant for the default server, so the current context does not apply then.
    if not any(os.environ.get(variable) for variable in LOGIN_VARIABLES):
        name = load_contexts().current
        if name:
            return _from_context(name, namespace, "plait context use")
    return Server(DEFAULT_SERVER, namespace or "", "default")


def _from_context(name: str, namespace: str | None, chosen_by: str) -> Server:
    context = load_contexts().find(name)
    return Server(context.server, context.namespace if namespace is None else namespace, chosen_by, name, context)
