"""Each module has one Plait cluster and one other broker. Each test has names of its own."""

from contextlib import closing
from itertools import count

import pytest

from tests.compare.processes import Processes
from tests.mirror.harness import Operator, running_plait

_NUMBERS = count(100)


@pytest.fixture(scope="module")
def plait(tmp_path_factory):
    with running_plait(tmp_path_factory.mktemp("plait"), 3) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def peer(tmp_path_factory):
    with Processes(tmp_path_factory.mktemp("peer") / "processes") as processes:
        yield processes


@pytest.fixture
def name():
    return f"n{next(_NUMBERS)}"


@pytest.fixture
def operator(tmp_path, plait, source_arguments, name):
    url, *flags = source_arguments
    with closing(Operator(tmp_path, plait, url, name, *flags)) as found:
        yield found
