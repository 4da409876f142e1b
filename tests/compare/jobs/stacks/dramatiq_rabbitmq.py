"""Dramatiq on a classic queue, which has one replica. Only `call` stores a result, in Redis."""

import dramatiq
from dramatiq.brokers.rabbitmq import RabbitmqBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
from stacks.job import BROKER, QUEUE, REDIS_URL, SLOTS, Caller, work

WORKER = ["dramatiq", __name__, "--processes", 1, "--threads", SLOTS]
broker = RabbitmqBroker(url=f"amqp://{BROKER}", confirm_delivery=True)
broker.add_middleware(Results(backend=RedisBackend(url=REDIS_URL)))
dramatiq.set_broker(broker)
job_with_result = dramatiq.actor(work, queue_name=QUEUE, store_results=True)


@dramatiq.actor(queue_name=QUEUE)
def job(duration_s):
    work(duration_s)


def connect():
    return Caller(job.send, lambda each: job_with_result.send(each).get_result(block=True, timeout=30_000))
