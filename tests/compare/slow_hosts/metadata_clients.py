"""Twenty Kafka clients that ask for all metadata at once, when a line arrives on standard input.

They have their own process, because parsing the responses would hold up the measured publisher.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka.admin import AdminClient

CLIENTS = 20
TIMEOUT_S = 120


def ask(client: AdminClient) -> None:
    client.list_topics(timeout=TIMEOUT_S)


if __name__ == "__main__":
    sys.stdin.readline()
    clients = [AdminClient({"bootstrap.servers": sys.argv[1], "log_level": 0}) for _ in range(CLIENTS)]
    with ThreadPoolExecutor(CLIENTS) as threads:
        list(threads.map(ask, clients))
