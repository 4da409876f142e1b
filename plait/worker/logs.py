"""A worker's log, which an application's logging set-up cannot turn off by accident."""

from __future__ import annotations

import logging

from plait.common.escaping import escape

LOG_FORMAT = "%(asctime)s %(levelname)s %(name)s: %(message)s"


class _AlwaysEnabled(logging.LoggerAdapter[logging.Logger]):
    """`dictConfig` and `fileConfig` disable all existing loggers by default, whenever they are called."""

    def isEnabledFor(self, level: int) -> bool:  # noqa: N802 - the base class names it
        self.logger.disabled = False
        return self.logger.isEnabledFor(level)


logger = _AlwaysEnabled(logging.getLogger("plait.worker"))


class _Escaping(logging.Formatter):
    """An exception's text often quotes a message, which must not act on a terminal."""

    def format(self, record: logging.LogRecord) -> str:
        return "\n".join(map(escape, super().format(record).split("\n")))


def log_to_stderr(level: int | None = None) -> None:
    """Does nothing if the root logger already has a handler that writes somewhere."""
    root = logging.getLogger()
    if any(not isinstance(each, logging.NullHandler) for each in root.handlers):
        return
    handler = logging.StreamHandler()
    handler.setFormatter(_Escaping(LOG_FORMAT))
    root.addHandler(handler)
    if level is not None:
        root.setLevel(level)
