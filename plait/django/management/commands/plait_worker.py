"""`manage.py plait_worker`: run Django tasks until SIGTERM or Ctrl-C."""

from __future__ import annotations

from argparse import ArgumentParser
from functools import partial
from typing import Any

import django
from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError

from plait.config.values import parse_size
from plait.django.backend import BROKER_OPTIONS, PlaitBackend
from plait.django.framework import task_backends
from plait.django.worker import create_worker
from plait.wire.errors import PlaitError
from plait.worker.app import DRAIN_TIMEOUT_S
from plait.worker.registry import Registry
from plait.worker.reload import is_reloaded, restart_on_change


class Command(BaseCommand):  # type: ignore[misc]  # Django has no annotations
    help = "Run the tasks of a Plait backend until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("queues", nargs="*", help="Queues to consume (default: the backend's QUEUES).")
        parser.add_argument("--backend", default="default", help="The backend's alias in TASKS.")
        parser.add_argument("--concurrency", type=int, help="Tasks run at once for each queue.")
        parser.add_argument(
            "--drain-timeout",
            type=float,
            default=DRAIN_TIMEOUT_S,
            metavar="SECONDS",
            help="How long running tasks may take after SIGTERM or Ctrl-C (default: %(default)s).",
        )
        parser.add_argument("--processes", type=int, metavar="N", help="Run the tasks in a pool of N processes.")
        parser.add_argument(
            "--max-jobs-per-process", type=int, metavar="N", help="Replace a process after N attempts."
        )
        parser.add_argument(
            "--max-process-memory",
            type=parse_size,
            metavar="SIZE",
            help="Replace a process that grows beyond this.",
        )
        parser.add_argument("--http", metavar="HOST:PORT", help="Serve /healthz, /readyz and /metrics.")
        parser.add_argument("--reload", action="store_true", help="Restart when a Python file changes.")

    def handle(self, *, queues: list[str], backend: str, concurrency: int | None, **flags: Any) -> None:
        try:
            if flags["reload"] and not is_reloaded():
                restart_on_change()
                return
            options = {} if concurrency is None else {"concurrency": concurrency}
            app = create_worker(backend, queues, **options)
            app._registry.rebuild = partial(_rebuild, backend, queues, options)
            found = task_backends[backend]
            assert isinstance(found, PlaitBackend), "checked by create_worker"
            app.run(
                **found.arguments(*BROKER_OPTIONS),
                drain_timeout_s=flags["drain_timeout"],
                processes=flags["processes"],
                max_jobs_per_process=flags["max_jobs_per_process"],
                max_process_memory_bytes=flags["max_process_memory"],
                http=flags["http"],
            )
        except (ImproperlyConfigured, PlaitError) as error:
            raise CommandError(error) from error


def _rebuild(backend: str, queues: list[str], options: dict[str, int]) -> Registry:
    """Runs in a process of the pool, which has this process's DJANGO_SETTINGS_MODULE."""
    django.setup()
    return create_worker(backend, queues, **options)._registry
