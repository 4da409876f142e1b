"""An object store in memory, which can be slow, refuse requests, lose responses and damage downloads."""

import trio

from plait.archive.store import Store


class Objects(dict):
    def create(self, name, data):
        if name in self:
            raise FileExistsError(name)
        self[name] = data

    def read(self, name, start, size_bytes):
        if name not in self:
            raise FileNotFoundError(name)
        return self[name][start:][:size_bytes]

    def sizes(self, folder, after):
        inside = {name.rpartition("/")[2]: len(data) for name, data in self.items() if name.startswith(folder)}
        return {name: size for name, size in inside.items() if name > after}

    def folders(self):
        return [name.partition("/")[0] for name in self]

    def delete(self, name):
        self.pop(name, None)

    def __bool__(self):
        return True


class SimStore(Store):
    """Without `random`, it never fails or waits."""

    def __init__(self, objects, random=None, failures=0.03, damage=0):
        super().__init__("s3://simulated", objects)
        self._random, self._failures, self._damage = random, failures, damage

    async def read_with(self, decode, name, start, size_bytes):
        def damaged(data):
            at = self._random.randrange(len(data))
            return decode(data[:at] + self._random.choice([b"", bytes([data[at] ^ 1]) + data[at + 1 :]]))

        is_damaged = self._damage and self._random.random() < self._damage
        return await super().read_with(damaged if is_damaged else decode, name, start, size_bytes)

    async def _run(self, work):
        await self._disturb()
        result = work()
        await self._disturb()
        return result

    async def _disturb(self):
        if self._random is not None:
            await trio.sleep(self._random.uniform(0, 2 if self._random.random() < self._failures / 4 else 0.005))
            if self._random.random() < self._failures:
                raise OSError("the store is unavailable")
