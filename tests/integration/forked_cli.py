"""Run a CLI command in a process forked from one that has done the imports, to save their time."""

import multiprocessing
import os
import sys
from pathlib import Path
from subprocess import CompletedProcess
from tempfile import TemporaryDirectory

from plait.cli.main import main

_CONTEXT = multiprocessing.get_context("forkserver")
_CONTEXT.set_forkserver_preload(
    [
        "plait.cli.app",
        "plait.cli.commands.queue",
        "plait.cli.commands.consume",
        "plait.cli.commands.publish",
        "anyio._backends._trio",
    ]
)


def run_cli(arguments, *, stdin, env, cwd, timeout_s):
    """Like `subprocess.run` with captured output. A command that times out is killed."""
    with TemporaryDirectory() as folder:
        streams = [Path(folder, name) for name in ("stdin", "stdout", "stderr")]
        streams[0].write_bytes(stdin)
        process = _CONTEXT.Process(target=_child, args=(arguments, streams, env, cwd))
        process.start()
        process.join(timeout_s)
        process.kill()
        process.join()
        return CompletedProcess(arguments, process.exitcode, streams[1].read_bytes(), streams[2].read_bytes())


def _child(arguments, streams, env, cwd):
    for descriptor, path in enumerate(streams):
        os.dup2(os.open(path, os.O_RDWR | os.O_CREAT), descriptor)
    sys.stdin = os.fdopen(0)
    os.environ.clear()
    os.environ.update(env)
    os.chdir(cwd or ".")
    sys.exit(main([os.fsdecode(argument) for argument in arguments]))
