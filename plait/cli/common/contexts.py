"""The file of named contexts, each of which says how to reach one cluster."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import msgspec

from plait.common.exit_codes import print_error
from plait.common.text import decode_text


class ContextError(Exception):
    """A context is missing, unusable or in conflict with a flag. The command exits with a usage error."""


class Context(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The address, login and TLS files for one cluster. Paths are absolute, and `server` has no credentials."""

    server: str
    namespace: str = ""
    user: str = ""
    password: str = ""
    password_file: str = ""
    tls_ca: str = ""
    tls_cert: str = ""
    tls_key: str = ""
    token_file: str = ""

    def __repr__(self) -> str:
        return f"Context({self.server!r})"


class Contexts(msgspec.Struct, forbid_unknown_fields=True):
    current: str = ""
    contexts: dict[str, Context] = {}

    def find(self, name: str) -> Context:
        """Return the named context. Raises ContextError if there is none."""
        if name not in self.contexts:
            known = f"choose from {', '.join(sorted(self.contexts))}"
            fix = known if self.contexts else "create it with `plait context add`"
            raise ContextError(f"there is no context {name!r}; {fix}")
        return self.contexts[name]


def contexts_path() -> Path:
    folder = os.environ.get("XDG_CONFIG_HOME", "")
    if not os.path.isabs(folder):  # a relative path would let the current directory choose the server
        app_data = os.environ.get("APPDATA") if os.name == "nt" else None
        folder = app_data or os.path.expanduser("~/.config")
    return Path(folder, "plait", "contexts.json")


def load_contexts() -> Contexts:
    """Read the file. Without it, or without a home directory, there are no contexts. Raises ContextError."""
    path = contexts_path()
    if not path.is_absolute() or not os.path.exists(path):
        return Contexts()
    try:
        saved = msgspec.json.decode(decode_text(path.read_bytes()), type=Contexts)
    except UnicodeDecodeError:
        raise ContextError(f"cannot read the contexts in {path}: save the file as UTF-8") from None
    except (OSError, ValueError, msgspec.DecodeError) as error:
        cause = error.strerror if isinstance(error, OSError) else error
        raise ContextError(f"cannot read the contexts in {path}: {cause}; repair or delete the file") from None
    is_open_to_others = os.name == "posix" and path.stat().st_mode & 0o077
    if is_open_to_others and any(context.password for context in saved.contexts.values()):
        print_error(f"warning: other users can read the passwords in {path}; run chmod 600 on it")
    return saved


def save_contexts(contexts: Contexts) -> None:
    """Replace the file atomically with one that only the user can read. Raises ContextError."""
    if not contexts_path().is_absolute():
        raise ContextError("there is no home directory to save contexts in; set XDG_CONFIG_HOME to a directory")
    path = Path(os.path.realpath(contexts_path()))  # keep a link into a dotfiles repository
    temporary = path.with_suffix(f".{os.getpid()}.tmp")
    try:
        data = msgspec.json.format(msgspec.json.encode(contexts)) + b"\n"
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, path)
    except UnicodeEncodeError:
        raise ContextError("a value is not valid UTF-8; check the locale's encoding") from None
    except OSError as error:
        with suppress(OSError):
            temporary.unlink()
        raise ContextError(
            f"cannot write {path}: {error.strerror}; set XDG_CONFIG_HOME to another folder"
        ) from None
