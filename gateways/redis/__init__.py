"""The Redis gateway: streams, pub/sub and a minimal keyspace, over RESP2 and RESP3.

A command has a handler in a module that `handlers.py` lists:

    async def xlen(request: Request) -> Reply:
        key = request.args[1]  # bytes; args[0] is the command's name, and the count matches the arity
        if len(request.args) > 2:
            raise RedisError("syntax error")  # the code is ERR unless another is given; see `errors.py`
        return await request.broker.streams.length(...).wait()

    HANDLERS: Handlers = {
        "XLEN": Command(xlen, 2),  # the arity counts the name; -5 means at least 5
        "XADD": Command(xadd, -5, Sharing.ALWAYS),
        "XREAD": Command(xread, -4, blocking=True),
        "XGROUP CREATE": Command(create, -5),  # a subcommand; XGROUP and XGROUP HELP are derived
    }

A reply is a plain value, which `replies.py` encodes for the connection's protocol: bytes or str, int, None, a list
or tuple, a dict, `OK` or another `Status`, `NULL_ARRAY`, `Pairs`, or a RedisError inside a list. `arguments.py`
parses arguments with Redis's error texts. A handler may raise RedisError or PlaitError.

A handler is an async function, or a plain one that returns a reply or a Promise of one, which costs no task.

Replies leave in order, and a connection runs one command at a time, except commands with `sharing`. In a pipeline
(`pipeline.py`) or transaction (`transactions.py`), those start together, and their requests form a batch
(`parts.py`). Such a handler must make its only request before it returns, or else return a coroutine.

A disconnect cancels the task, or abandons the promise, of a `blocking` command. Other commands run to their end.
A blocking command must not wait if `request.may_block` is false, as it is inside MULTI.

`request.session` has `database`, `protocol`, `env`, `state(kind)` for a feature's state on the connection,
`shared(kind)` for its state on the node, and `push` and `subscribed` for pub/sub.

A stream is a Plait topic with one partition, and is listed in the catalogue. Strings are stored separately. A
*name* is a key combined with its database number.
"""
