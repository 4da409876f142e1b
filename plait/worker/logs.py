"""The log of a worker whose application has configured none."""

from __future__ import annotations

import logging

from plait.common.escaping import escape

LOG_FORMAT = "%(asctime)s %(levelname)s %(name)s: %(message)s"


class _Escaping(logging.Formatter):
    """An exception's text often quotes a message, which must not act on a terminal."""

    def format(self, record: logging.LogRecord) -> str:
        return "\n".join(map(escape, super().format(record).split("\n")))


def log_to_stderr(level: int | None = None) -> None:
    """Does nothing if logging is already configured."""
    handler = logging.StreamHandler()
    handler.setFormatter(_Escaping(LOG_FORMAT))
    logging.basicConfig(level=level, handlers=[handler])
