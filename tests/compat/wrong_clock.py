"""Publish the messages of test_wrong_clock_data.py. It runs with the release's SDK."""

import sys

from tests.compat.scenario import client_of

if __name__ == "__main__":
    with client_of(sys.argv[1]) as client:
        client.topic("events").publish(b"event")
        client.queue("jobs").publish(b"delayed", delay_s=3_600)
        client.queue("jobs").publish(b"old")
