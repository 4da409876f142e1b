"""Sends one request that needs feature level 11 with the SDK's default deadline, and prints the error."""

from __future__ import annotations

import sys

import trio

import plait


async def main(address: str) -> None:
    async with plait.connect(address) as client:
        try:
            await client.resize("jobs", partitions=2)
        except plait.Unavailable as error:
            print(error)


if __name__ == "__main__":
    trio.run(main, sys.argv[1])
