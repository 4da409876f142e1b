"""One pass over a node's pending work, without task switches.

A task switch costs more than handling a small message. So code that receives input opens a turn (`with turn:`),
and the components that it triggers defer their work to the end of that turn instead of waking their tasks. The
work then runs in `Stage` order, which batches it across all connections and partitions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

LARGE_INPUT_BYTES: Final = 8 << 20
"""Size of a request or frame whose copies can stall a busy node for longer than peers wait for a heartbeat."""


class Stage:
    """The order of deferred work. A stage runs only when all earlier stages are empty."""

    ACTORS: Final = 0
    PEERS: Final = 1
    WAL: Final = 2
    REPLIES: Final = 3
    LAST: Final = 4
    """Work that may block briefly, because nothing else is left to do."""


class Turn:
    """A re-entrant context manager that runs deferred work when the outermost block ends.

    The block must not contain an `await`.
    """

    def __init__(self) -> None:
        self.on_large_input: Callable[[], None] = lambda: None
        """Called while an input above LARGE_INPUT_BYTES arrives, so that the node can tell peers it is busy."""
        self._depth = 0
        self._stages: list[list[Callable[[], None]]] = [[] for _ in range(Stage.LAST + 1)]

    def defer(self, stage: int, work: Callable[[], None]) -> bool:
        """Run `work` at the end of the open turn. If none is open, return False: the caller must wake a task."""
        if self._depth:
            self._stages[stage].append(work)
        return self._depth > 0

    def __enter__(self) -> None:
        self._depth += 1

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        try:
            if self._depth == 1:
                self._run_deferred()
        finally:
            self._depth -= 1

    def _run_deferred(self) -> None:
        stages = self._stages
        stage = 0
        while stage <= Stage.LAST:
            deferred = stages[stage]
            if deferred:
                stages[stage] = []
                for work in deferred:
                    work()
                stage = 0  # that work may have deferred more to an earlier stage
            else:
                stage += 1
