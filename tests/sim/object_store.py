"""An object store in memory, which can be slow, refuse requests, lose responses and damage downloads."""

from collections import Counter

import trio
from sortedcontainers import SortedDict

from plait.tools.backup.archive.store import Store

AFTER_SLASH = chr(ord("/") + 1)
"""A folder's name with this suffix sorts after everything in the folder."""


class Objects(SortedDict):
    """A backend that tests can also change as a dict, which counts as no request.

    `requests` counts the verbs "create", "read", "size", "list" and "delete".
    """

    deletes_per_request = 1_000

    def __init__(self, *contents):
        super().__init__(*contents)
        self.requests = Counter()
        self.downloaded_bytes = 0

    def create(self, name, data):
        self.requests["create"] += 1
        if name in self:
            raise FileExistsError(name)
        self[name] = data

    def read(self, name, start, size_bytes):
        self.requests["read"] += 1
        end = None if size_bytes is None else start + size_bytes
        data = self._existing(name)[start:end]
        self.downloaded_bytes += len(data)
        return data

    def size(self, name):
        self.requests["size"] += 1
        return len(self._existing(name))

    def page(self, folder, after, count):
        self.requests["list"] += 1
        prefix = f"{folder}/" if folder else ""
        sizes = {}
        for path in self.irange(prefix + after, inclusive=(False, True)):
            if len(sizes) == count or not path.startswith(prefix):
                break
            name = path.removeprefix(prefix)
            if "/" not in name:
                sizes[name] = len(self[path])
        return sizes

    def folders(self):
        self.requests["list"] += 1
        folders = []
        index = 0
        while index < len(self):
            folder, slash, _ = self.keys()[index].partition("/")
            if slash:
                folders.append(folder)
                index = self.bisect_left(folder + AFTER_SLASH)
            else:
                index += 1
        return folders

    def delete(self, name):
        self.delete_many([name])

    def delete_many(self, names):
        self.requests["delete"] += 1
        for name in names:
            self.pop(name, None)

    def _existing(self, name):
        if name not in self:
            raise FileNotFoundError(name)
        return self[name]

    def __bool__(self):
        return True


class SimStore(Store):
    """Without `random`, it never fails or waits."""

    def __init__(self, objects, random=None, failures=0.03, damage=0, url="s3://simulated"):
        super().__init__(url, objects)
        self._random = random
        self._failures = failures
        self._damage = damage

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
