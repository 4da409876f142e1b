"""Starts `python -m plait` by forking a process that has done the imports, which saves most of a start's CPU time.

`install` applies this to `subprocess.Popen`. The result is a real child with its own arguments, environment,
folder and standard streams, so tests can signal it and wait for it. A command that needs more, such as a
`preexec_fn` or other `PYTHON*` variables, starts as usual. So does every command with `--no-fork-server`, and
outside Linux.

The child has the server's umask, hash seed and name in `ps`. A missing import can go unnoticed in it; the tests of
the wheel and `scripts/verify compiled` start real interpreters.
"""

from __future__ import annotations

import atexit
import ctypes
import faulthandler
import gc
import inspect
import io
import os
import pickle
import pkgutil
import resource
import runpy
import signal
import socket
import subprocess
import sys
import threading
import time
import traceback
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]
PR_SET_CHILD_SUBREAPER = 36
REQUEST_BYTES_MAX = 1 << 20
PRELOADED = (
    "plait.cli",
    "plait.client",
    "plait.config",
    "server.shards",
    "server.startup",
    "node",
    "gateways",
)
"""Packages, with all their modules."""
APPLIED_VARIABLES = {"PYTHONPATH", "PYTHONUNBUFFERED"}
DEFAULTS = {
    "executable": None,
    "preexec_fn": None,
    "pass_fds": (),
    "shell": False,
    "uid": None,
    "gid": None,
    "umask": -1,
}
"""Arguments of Popen that the server cannot apply."""

CHILD_ENDS = ("p2cread", "c2pwrite", "errwrite")
"""Popen's names for the child's standard streams."""
CLI_ENDINGS = ("sys.exit(main())", "runpy.run_module('plait', run_name='__main__', alter_sys=True)")
"""How the `-c` programs of the pytest plugin and of tests/compat end."""

_execute_child = subprocess.Popen._execute_child
_signature = inspect.signature(_execute_child)
_lock = threading.Lock()


class Request(NamedTuple):
    command: list[str]
    words: list[str]
    """The command from `-m` or `-c` on."""
    variables: dict[str, str]
    folder: str
    import_path: list[str]
    starts_session: bool
    process_group: int
    """-1 keeps the server's."""
    descriptor_limits: tuple[int, int]


def install() -> None:
    if sys.platform == "linux":
        subprocess.Popen._execute_child = _fork_or_execute


def _fork_or_execute(process: subprocess.Popen, *arguments: object) -> None:
    given = _signature.bind(process, *arguments).arguments
    if (request := _request(given)) is None:
        _execute_child(process, *arguments)
        return
    streams = [own if given[name] == -1 else given[name] for own, name in enumerate(CHILD_ENDS)]
    with _lock:
        server, prctl = _server(), ctypes.CDLL(None).prctl
        prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)  # adopts the server's orphan, but none of a test
        try:
            socket.send_fds(server, [pickle.dumps(tuple(request))], streams)
            process.pid, process._child_created = int(server.recv(100)), True
        finally:
            prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
    process._close_pipe_fds(**{name: given[name] for name in (*CHILD_ENDS, "p2cwrite", "c2pread", "errread")})


def _request(given: dict) -> Request | None:
    """Return None unless Popen's arguments run this checkout's CLI on an interpreter like the server's."""
    if any(given[name] != default for name, default in DEFAULTS.items()) or not isinstance(
        given["args"], list | tuple
    ):
        return None
    command = [os.fsdecode(word) for word in given["args"]]
    variables = {
        name: os.fsdecode(value) for name, value in (os.environ if given["env"] is None else given["env"]).items()
    }
    folder = os.path.abspath(given["cwd"] or ".")
    path = [folder, *filter(None, variables.get("PYTHONPATH", "").split(os.pathsep))]
    words = command[1:]
    if words[:1] == ["-P"]:
        words, path = words[1:], path[1:]
    is_cli = words[:2] == ["-m", "plait"] or (words[:1] == ["-c"] and words[1].rstrip().endswith(CLI_ENDINGS))
    if command[0] != sys.executable or not is_cli or not os.path.isdir(folder):
        return None
    if any(name.startswith(("PYTHON", "LD_", "LC_ALL")) for name in variables.keys() - APPLIED_VARIABLES):
        return None
    others = set(map(Path, path)) - {ROOT}
    if any((each / name).exists() for each in others for name in ("plait", "sitecustomize.py")):
        return None
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    return Request(
        command, words, variables, folder, path, given["start_new_session"], given["process_group"], limits
    )


@cache
def _server() -> socket.socket:
    """Start this process's server. It exits when the socket closes."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        process = subprocess.Popen([sys.executable, "-m", __name__], stdin=theirs, cwd=ROOT)
    process.returncode = 0  # never waited for
    return ours


def _preload() -> None:
    sys.modules["rich"] = None  # as `plait serve` imports structlog
    import_module("structlog")
    del sys.modules["rich"]
    for name in (
        "server.main",
        "server.lifecycle",
        "server.testing",
        "anyio._backends._trio",
        "rich.table",
        "sqlalchemy.orm",
        "sqlalchemy.dialects.postgresql",
        "psycopg",
    ):
        import_module(name)
    for package in PRELOADED:
        for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}."):
            import_module(module.name)


def _serve() -> None:
    gc.disable()
    _preload()
    gc.freeze()
    with socket.socket(fileno=os.dup(0)) as client:
        while True:
            request, streams, _, _ = socket.recv_fds(client, REQUEST_BYTES_MAX, 3)
            if not request:
                os._exit(0)
            client.send(_fork(Request(*pickle.loads(request)), streams, client))


def _fork(request: Request, streams: list[int], client: socket.socket) -> bytes:
    """Start a grandchild, which the client adopts when the process between them exits. Return its pid."""
    (reader, writer), (adopted, notify) = os.pipe(), os.pipe()
    if (middle := os.fork()) == 0:
        if os.fork():
            os._exit(0)
        if request.starts_session:
            os.setsid()
        if request.process_group != -1:
            os.setpgid(0, request.process_group)
        os.write(writer, b"%d" % os.getpid())
        os.close(notify)
        os.read(adopted, 1)
        for own, stream in enumerate(streams):
            os.dup2(stream, own)
        for descriptor in (client.detach(), reader, writer, adopted, *streams):
            os.close(descriptor)
        _run(request)
    os.close(writer)
    os.waitpid(middle, 0)
    pid = os.read(reader, 100)
    for descriptor in (reader, adopted, notify, *streams):
        os.close(descriptor)
    return pid


def _run(request: Request) -> None:
    """Do what the interpreter does with this command line, and exit."""
    code, (mode, program, *arguments) = 0, request.words
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, request.descriptor_limits)
        os.chdir(request.folder)
        os.environ.clear()
        os.environ.update(request.variables)
        time.tzset()
        faulthandler.enable(2)
        sys.path[:1] = request.import_path
        sys.orig_argv, sys.argv = request.command, [mode, *arguments]
        sys.stdin = sys.__stdin__ = io.TextIOWrapper(
            os.fdopen(0, "rb", closefd=False), "utf-8", "surrogateescape", "\n"
        )
        is_unbuffered = bool(os.environ.get("PYTHONUNBUFFERED"))
        sys.stdout = sys.__stdout__ = _output(1, "surrogateescape", is_unbuffered)
        sys.stderr = sys.__stderr__ = _output(2, "backslashreplace", is_unbuffered)
        gc.enable()
        if mode == "-m":
            runpy.run_module(program, run_name="__main__", alter_sys=True)
        else:
            exec(program, {"__name__": "__main__"})
    except SystemExit as exit:
        code = exit.code or 0
        if not isinstance(code, int):
            print(code, file=sys.stderr)
            code = 1
    except KeyboardInterrupt:
        traceback.print_exc()
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.raise_signal(signal.SIGINT)
    except BaseException:
        code = 1
        traceback.print_exc()
    try:
        threading._shutdown()
        atexit._run_exitfuncs()
        sys.stdout.flush()
        sys.stderr.flush()
    except BaseException:
        code = 120
        traceback.print_exc()
    finally:
        os._exit(code)


def _output(descriptor: int, errors: str, is_unbuffered: bool) -> io.TextIOWrapper:
    file = os.fdopen(descriptor, "wb", 0 if is_unbuffered else -1, closefd=False)
    return io.TextIOWrapper(file, "utf-8", errors, None, descriptor == 2 or file.isatty(), is_unbuffered)


if __name__ == "__main__":
    _serve()
