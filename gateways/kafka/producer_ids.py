"""InitProducerId."""

from __future__ import annotations

from gateways.kafka.errors import Code, Scope
from gateways.kafka.schemas.produce import INIT_PRODUCER_ID
from gateways.kafka.session import Handlers, Request, Response
from gateways.kafka.transactions import init_transactional_producer
from plait.wire.errors import PlaitError


async def init_producer_id(request: Request) -> Response:
    """Give an idempotent producer a new id. As in Kafka, it also gets one when it asks for a higher epoch."""
    if request.body.transactional_id is not None:
        return await init_transactional_producer(request)
    try:
        producer_id, epoch = await request.broker.publisher.new_producer().wait()
    except PlaitError as error:
        # Without a transactional id there is no coordinator to look up again, so the client must simply retry.
        transient = error.retriable or error.unknown
        return {
            "error_code": Code.COORDINATOR_LOAD_IN_PROGRESS if transient else request.code(error, Scope.CLUSTER)
        }
    return {"producer_id": producer_id, "producer_epoch": epoch}


HANDLERS: Handlers = {INIT_PRODUCER_ID: init_producer_id}
