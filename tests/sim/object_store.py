"""An object store in memory, which can be slow, refuse requests and lose responses."""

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

    def __init__(self, objects, random=None, failures=0.03):
        super().__init__("s3://simulated", objects)
        self._random, self._failures = random, failures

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
