"""Set up the workload in the JSON argument, then run a round for each duration in seconds on standard input.

The line "prepare" precedes each duration, for work that must not be measured.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import sys
from contextlib import AsyncExitStack
from time import perf_counter

from . import workloads


async def main(protocol, host, port, nodes, name, kind, options, connect):
    module = importlib.import_module(f".{protocol}_client", __package__)
    async with AsyncExitStack() as stack:
        client = module.Client(stack, host, port, nodes, **connect)
        run = await getattr(workloads, kind)(client, name, **options)
        prepare = None
        if isinstance(run, workloads.Prepared):
            prepare, run = run
        print(json.dumps("ready"), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):  # the loop keeps sending heartbeats
            if line == "prepare\n":
                if prepare:
                    await prepare()
                print(json.dumps("ready"), flush=True)
                continue
            started_s = perf_counter()
            count, latencies = await run(started_s + float(line))
            result = {"count": count, "elapsed_s": perf_counter() - started_s}
            if latencies:
                latencies.sort()
                result |= {"p50_s": latencies[count // 2], "p99_s": latencies[count * 99 // 100]}
            print(json.dumps(result), flush=True)
        await client.delete_all()


asyncio.run(main(**json.loads(sys.argv[1])))
