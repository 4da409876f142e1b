"""Former module names give the current modules."""

import pickle
import subprocess
import sys
from importlib import import_module

import pytest

import plait
from plait.client.network.environment import ClientEnvironment
from plait.moved_modules import MOVED, MOVED_INTERNAL, RENAMED
from tests.tidy.repository import ROOT


@pytest.mark.parametrize(("old", "new"), (MOVED | MOVED_INTERNAL).items())
def test_old_name_is_the_current_module(old, new):
    module = import_module(old)
    assert module is import_module(new)
    assert module.__spec__.name == new
    assert all(hasattr(module, name) for name in RENAMED.get(old, ()))


def test_an_exception_pickled_under_its_old_module_loads():
    pickled = pickle.dumps(plait.RequestFailed("failed", error="why"), protocol=0)
    assert b"plait.client.queues.replies" in pickled
    error = pickle.loads(pickled.replace(b"plait.client.queues.replies", b"plait.client.replies"))
    assert (type(error), error.error) == (plait.RequestFailed, "why")


def test_an_unknown_module_is_not_found():
    with pytest.raises(ModuleNotFoundError):
        import_module("plait.client.missing")


async def test_outside_is_an_alias_of_environment():
    environment = ClientEnvironment()
    assert plait.connect(outside=environment)._new_connection().environment is environment


@pytest.mark.verify
def test_a_program_with_old_names_and_its_own_error_details_passes_mypy(tmp_path):
    lines = [f"import {old}" for old in MOVED]
    lines += [f"from {old} import {name}" for old, names in RENAMED.items() for name in names]
    lines += ["from plait.client.queue import Queue", "queue: type[plait.Queue] = Queue"]
    lines += ["class Mine(plait.PlaitError): ...", "Mine('x', order_id=7)", "plait.NotFound('x', name='orders')"]
    (tmp_path / "program.py").write_text("\n".join(lines))
    command = [sys.executable, "-m", "mypy", "--follow-imports=silent", "program.py"]
    done = subprocess.run(command, cwd=tmp_path, env={"MYPYPATH": str(ROOT)}, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout
