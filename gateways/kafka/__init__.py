'''The Kafka gateway.

An API has a schema in `schemas/` (see `schema.py` for the notation) and a handler in a module that `handlers.py`
lists. ApiVersions advertises exactly these.

    HEARTBEAT = Api(
        12, "Heartbeat", "0-4", flexible=4, scope=Scope.GROUP,
        request="""
            group_id string
            generation_id int32
            member_id string
            group_instance_id string? 3+
        """,
        response="""
            throttle_time_ms int32 1+
            error_code int16
        """,
    )

    async def heartbeat(request: Request) -> Response:
        body = request.body  # fields are attributes; those that this version lacks have their defaults
        await request.broker.groups.heartbeat(body.group_id, ...).wait()
        return {"error_code": Code.NONE}  # a dict; omitted fields have their defaults

    HANDLERS: Handlers = {HEARTBEAT: heartbeat}

A handler is an async function, or a plain one that returns a response or a Promise of one, which costs no task. A
response of None sends nothing. A disconnect cancels the task or abandons the promise.

A connection runs one request at a time, except that consecutive requests of an API with `pipelined=True` overlap.
Responses leave in request order.

If a handler raises KafkaError or PlaitError, the client gets it in the response's top-level `error_code`, or is
disconnected if there is none. For an error of one topic or partition, use `request.code(error)` and
`request.message(error)`.

`request.broker` checks permissions. Its `topology` reads this node's copy of the catalogue, and `refresh` brings
that copy up to date. `request.pacer` lets other tasks run during a long request: `admit(cost)` counts work and
yields when the time slice is over, and `each` does so while iterating.
'''
