"""`manage.py plait_relay`: send the outbox's rows until SIGTERM or Ctrl-C."""

from __future__ import annotations

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import DEFAULT_DB_ALIAS, connections

from plait.django.outbox.settings import broker_of_outbox
from plait.wire.errors import PlaitError
from plait.worker.app import Worker


class Command(BaseCommand):  # type: ignore[misc]  # Django has no annotations
    help = "Send the rows of the outbox to the broker until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--database", default=DEFAULT_DB_ALIAS, choices=tuple(connections))
        parser.add_argument("--http", metavar="HOST:PORT", help="Serve /healthz, /readyz and /metrics.")

    def handle(self, *, database: str, http: str | None, **flags: Any) -> None:
        app = Worker()
        try:
            app.relay(connections[database])
            app.run(http=http, **broker_of_outbox(database))
        except PlaitError as error:
            raise CommandError(error) from error
