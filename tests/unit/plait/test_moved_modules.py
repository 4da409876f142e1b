"""Former module names give the current modules."""

import pickle
from importlib import import_module

import pytest

import plait
from plait.client.network.environment import ClientEnvironment
from plait.moved_modules import MOVED, RENAMED


@pytest.mark.parametrize(("old", "new"), MOVED.items())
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


def test_outside_is_an_alias_of_environment():
    environment = ClientEnvironment()
    assert plait.connect(outside=environment)._environment is environment
