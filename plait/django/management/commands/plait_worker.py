"""`manage.py plait_worker`: run Django tasks until SIGTERM or Ctrl-C."""

from __future__ import annotations

from argparse import ArgumentParser
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError

from plait.django.backend import BROKER_OPTIONS, PlaitBackend
from plait.django.framework import task_backends
from plait.django.worker import create_worker
from plait.wire.errors import PlaitError
from plait.worker.app import DRAIN_TIMEOUT_S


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

    def handle(
        self, *, queues: list[str], backend: str, concurrency: int | None, drain_timeout: float, **_: Any
    ) -> None:
        try:
            app = create_worker(backend, queues, **{} if concurrency is None else {"concurrency": concurrency})
            found = task_backends[backend]
            assert isinstance(found, PlaitBackend), "checked by create_worker"
            app.run(**found.arguments(*BROKER_OPTIONS), drain_timeout_s=drain_timeout)
        except (ImproperlyConfigured, PlaitError) as error:
            raise CommandError(error) from error
