"""Every public member of the async SDK has a blocking counterpart with the same parameters."""

from __future__ import annotations

import inspect

import pytest

import plait
import plait.blocking
from tests.compat.surface import members

RENAMED = {
    "aclose": "close",
    "__aenter__": "__enter__",
    "__aexit__": "__exit__",
    "__aiter__": "__iter__",
    "__anext__": "__next__",
}
COUNTERPARTS = {"SharedConsumer": "Consumer"}
ASYNC_ONLY = {"__init__", "__await__", "run"}
"""Construction, and ways to attach a client to an event loop."""
PLUMBING = {
    *(
        "group_by_priority",
        "arranged",
        "reserve_settlement",
        "lease",
        "keep_after_abort",
        "mark_requeued",
        "take_ready",
        "watch_lease",
        "mark_delivered",
        "gave",
    ),
    *("uncommitted", "committed", "on_seek", "reconcile", "lost", "failed"),
}
"""Members through which the SDK's own classes call each other."""


TWO_SIDED = ("Task", "AsyncTask", "Job")
"""These have both forms of each method, as in `result` and `aresult`."""


@pytest.mark.parametrize("name", TWO_SIDED)
def test_each_async_method_has_a_blocking_twin(name):
    found = members(getattr(plait, name))
    for member, shape in found.items():
        if isinstance(shape, dict) and shape["async"]:
            assert found[member.removeprefix("a")] == {**shape, "async": False}, member


def async_classes():
    names = [name for name in plait.__all__ if not name.startswith("Worker") and name not in TWO_SIDED]
    classes = {name: getattr(plait, name) for name in names}
    return [
        name
        for name, cls in classes.items()
        if inspect.isclass(cls) and any(isinstance(each, dict) and each["async"] for each in members(cls).values())
    ]


@pytest.mark.parametrize("name", async_classes())
def test_blocking_class_has_every_public_member(name):
    blocking = members(getattr(plait.blocking, COUNTERPARTS.get(name, name)))
    for member, shape in members(getattr(plait, name)).items():
        if member not in ASYNC_ONLY | PLUMBING:
            assert RENAMED.get(member, member) in blocking
            if shape != "attribute":
                assert blocking[RENAMED.get(member, member)] == {**shape, "async": False}, member
