"""All request paths, by name."""

from tests.calls import amqp_paths, kafka_paths, native_paths, redis_paths, sqs_paths
from tests.calls.measure import RequestPath

PATHS = {
    each.name: each
    for module in (native_paths, amqp_paths, kafka_paths, sqs_paths, redis_paths)
    for each in vars(module).values()
    if isinstance(each, RequestPath)
}
