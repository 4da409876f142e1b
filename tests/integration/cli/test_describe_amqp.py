"""`plait queue describe` for a queue that an AMQP client declared."""

import json
import re

import pika

from plait.cli import app
from tests.integration.secured import running


def test_limits_are_shown_as_declared(tmp_path, capsys):
    arguments = {"x-max-length": 0, "x-max-length-bytes": 1_000_000, "x-overflow": "reject-publish-dlx"}
    arguments |= {"x-message-ttl": 0, "x-max-priority": 200, "x-queue-mode": "lazy"}
    with running(tmp_path, "--amqp", "127.0.0.1:0") as broker:
        with pika.BlockingConnection(pika.URLParameters(f"amqp://{broker.address('amqp')}")) as connection:
            connection.channel().queue_declare("jobs", durable=True, arguments=arguments)
        assert app.run(["queue", "describe", "jobs", "--server", broker.address()]) == 0
    output = capsys.readouterr().out
    for name, value in arguments.items():
        assert re.search(rf"^ *{name} +{json.dumps(value)} *$", output, re.MULTILINE), output
    for row in (
        "max_backlog_records +0",
        "max_priority +200",
        "overflow +reject-publish-dlx",
        "message_ttl_ms +0",
    ):
        assert re.search(row, output), output
