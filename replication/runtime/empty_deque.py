"""A shared placeholder for a deque that most partitions never fill. An empty deque takes over 600 bytes.

Its owner replaces it with a real deque before adding an item. A queue that is always short can be a list instead.
"""

from __future__ import annotations

from collections import deque
from typing import Any, NoReturn


class _EmptyDeque(deque[Any]):
    def _refuse(self, *_: Any) -> NoReturn:
        raise TypeError("EMPTY_DEQUE is shared; replace it with a new deque before adding items")

    append = appendleft = extend = extendleft = insert = __iadd__ = _refuse

    def __reduce__(self) -> Any:
        return "EMPTY_DEQUE"  # so that a deep copy of its owner still recognizes it


EMPTY_DEQUE: deque[Any] = _EmptyDeque()
