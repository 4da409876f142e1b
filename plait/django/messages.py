"""The message that stands for one call of a task."""

from __future__ import annotations

import json
import sys
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from plait.django.framework import base


@dataclass(frozen=True)
class TaskCall:
    id: str
    task: str
    """The task's module and name, such as "shop.tasks.send_receipt"."""
    args: list[Any]
    kwargs: dict[str, Any]
    priority: int = 0
    run_after: datetime | None = None
    enqueued_at: datetime | None = None

    def encode(self) -> str:
        """Use `json`, which accepts subclasses of `str` such as Django's SafeString. Raises ValueError for NaN."""
        return json.dumps(vars(self), default=datetime.isoformat, allow_nan=False, ensure_ascii=False)

    def result(self, task: base.Task[..., Any]) -> base.TaskResult[Any]:
        """Return the result of a call that has not started. Raises TypeError unless the arguments are JSON."""
        return base.TaskResult(
            task=task,
            id=self.id,
            status=base.TaskResultStatus("READY"),
            enqueued_at=self.enqueued_at,
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=self.args,
            kwargs=self.kwargs,
            backend=task.backend,
            errors=[],
            worker_ids=[],
        )


def find_task(path: str) -> base.Task[..., Any] | None:
    """Return the `@task` of that name. A message chooses `path`, so this imports nothing and runs no code."""
    module, _, name = path.rpartition(".")
    found = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    return found if issubclass(type(found), base.Task) else None  # isinstance would evaluate a lazy object
