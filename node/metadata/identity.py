"""The node's persistent identity: node id, disk id, start count and known peers.

An *incarnation* is one start of a node, identified by the start count and a random nonce (or token).

Each start is synced to disk before the node contacts a peer under the new incarnation. Two copies are updated in
place, one after the other, so a torn write or bad sector cannot destroy both. The copies are preallocated, so a
node with a full disk can still start. Losing both is equivalent to losing the disk.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from functools import partial
from hashlib import sha256
from math import ceil
from struct import Struct

import cbor2
import msgspec
import trio
from msgspec import field
from msgspec.structs import replace

from plait.wire.errors import StorageDamaged
from replication.peers.incarnations import Incarnation, trim_history
from replication.runtime.crc import crc32c
from replication.runtime.environment import Disk, Environment, File, FileStamp

FILES = ("node.a", "node.b")
"""File names of the two copies of the identity."""
DISK_BITS = 62
"""Size of the random id given to a new data directory."""
CLUSTER_ID_CHARACTERS = 16
COPY_BYTES = 16 << 10
"""Initial size and growth step of an identity file, enough for several hundred nodes."""

_FORMAT = 3
_FIRST_FIELDS = 4
"""The number of fields that every format has."""
_CRC = Struct(">I")
_STAMP = Struct(">Qqq8s")
"""`running_on` and _STAMP_MAGIC, if it is set. They end the padding, which older versions ignore and zero."""
_STAMP_MAGIC = b"PLAITRUN"
_TEMP_SUFFIX = ".tmp"


class PeerContact(msgspec.Struct, frozen=True):
    """The incarnations of a peer and of this node when they last connected.

    On connecting, a peer lists its recent incarnations. If that list lacks the one recorded here, the peer's disk
    was rolled back, for example to a backup.
    """

    incarnation: Incarnation
    """The peer's start count and that start's random nonce."""
    start: int
    """This node's start count."""


class NodeIdentity(msgspec.Struct, frozen=True):
    """What a node remembers about itself and its peers across restarts."""

    node_id: int
    disk: int
    """Random id, chosen when the data directory is first used."""
    starts: int
    """Number of starts with this data directory. Never decreases."""
    founders: Mapping[int, int] = field(default_factory=dict)
    """Disk id of each node that bootstrapped the cluster. Empty until the bootstrap completes."""
    start_nonces: Mapping[int, int] = field(default_factory=dict)
    """A random number for each recent start, by start count. Lets peers detect a restored data directory."""
    contacts: Mapping[int, PeerContact] = field(default_factory=dict)
    """The latest contact with each peer, by node id."""
    cluster: str = ""
    """The cluster name used between peers, or empty if not known yet."""
    addresses: Mapping[int, str] = field(default_factory=dict)
    """The last known "host:port" of each peer, used to reconnect after a restart, and of this node."""
    running_on: FileStamp | None = None
    """The stamp of the directory's lock file, or None after a clean stop (live_copy.py)."""

    def started(self, nonce: int) -> NodeIdentity:
        """Return the identity for the next start, recording its random nonce."""
        number = self.starts + 1
        needed = {contact.start for contact in self.contacts.values()}  # peers will check these nonces
        return replace(
            self, starts=number, start_nonces=trim_history({**self.start_nonces, number: nonce}, needed)
        )

    def with_contact(self, node: int, incarnation: Incarnation) -> NodeIdentity:
        """Return a copy that records a connection to the peer's `incarnation`.

        Return `self` if that is neither the known incarnation nor one that can have followed it.
        """
        known = self.contacts.get(node)
        if (
            known is not None
            and incarnation != known.incarnation
            and not incarnation.can_follow(known.incarnation)
        ):
            return self
        return replace(self, contacts={**self.contacts, node: PeerContact(incarnation, self.starts)})

    @property
    def cluster_id(self) -> str:
        """A hash of the initial nodes' data directory ids, so each of those nodes computes the same cluster id."""
        assert self.founders, "the cluster is not bootstrapped"
        known = cbor2.dumps(sorted(self.founders.items()))
        return sha256(known).hexdigest()[:CLUSTER_ID_CHARACTERS]


class IdentityFile:
    """Holds the node's identity and writes updates to disk one at a time."""

    def __init__(self, environment: Environment, identity: NodeIdentity) -> None:
        self.identity = identity
        self._environment = environment
        self._lock = trio.Lock()

    async def update(self, update: Callable[[NodeIdentity], NodeIdentity]) -> NodeIdentity:
        """Replace the identity with `update(identity)` and sync it to disk. Raises OSError."""
        async with self._lock:
            identity = update(self.identity)
            if identity != self.identity:
                write = partial(write_identity, self._environment.disk, identity)
                await self._environment.tasks.offload("identity", write)
                self.identity = identity
        return self.identity

    async def record_contact(self, node: int, incarnation: Incarnation) -> None:
        """Save a peer's start count and nonce in the identity file. Raises OSError."""
        await self.update(lambda identity: identity.with_contact(node, incarnation))


def read_identity(disk: Disk) -> NodeIdentity | None:
    """Read the newest intact identity file (blocking), or return None if there is none. Raises StorageDamaged."""
    copies: list[NodeIdentity] = []
    unreadable: list[str] = []
    for name in FILES:
        try:
            copies.append(_read(disk, name))
        except FileNotFoundError:
            pass
        except (ValueError, OSError):  # treat an unreadable copy like a corrupt one
            unreadable.append(name)
    if not copies and unreadable:
        raise StorageDamaged(
            f"{' and '.join(unreadable)}: damaged, so the node that owns this data directory cannot be "
            "identified. Restore one of these files from a backup, or run `plait recover`"
        )
    return max(copies, key=lambda copy: copy.starts, default=None)


def has_identity(disk: Disk) -> bool:
    """Return whether a copy of the identity is intact (blocking). Raises StorageDamaged for a newer format."""
    return any(_is_valid(disk, name) for name in FILES)


def write_identity(disk: Disk, identity: NodeIdentity) -> None:
    """Write and sync both identity files (blocking). On OSError, an existing identity stays readable."""
    present = [name for name in disk.list("") if name in FILES]
    body = _encode(identity)
    stamp = _encode_stamp(identity.running_on)
    # Write a bad copy first (False sorts before True), so that a crash cannot tear the only valid one.
    for name in sorted(FILES, key=lambda name: _is_valid(disk, name)):
        if name in present:
            file = disk.open(name)
            try:
                _write_copy(file, body, stamp)
            finally:
                file.close()
        else:
            _create_copy(disk, name, body, stamp)


def _create_copy(disk: Disk, name: str, body: bytes, stamp: bytes) -> None:
    """Create a missing identity file atomically, by renaming a temporary file."""
    temp_name = name + _TEMP_SUFFIX
    with contextlib.suppress(FileNotFoundError):
        disk.unlink(temp_name)
    file = disk.create(temp_name, COPY_BYTES)
    try:
        _write_copy(file, body, stamp)
    finally:
        file.close()
    disk.rename(temp_name, name)
    try:
        disk.sync_folder("")
    except OSError:
        # After a failed sync, a later one may succeed without making the rename durable. Remove the file, so that
        # the next start creates it again.
        disk.unlink(name)
        raise


def _write_copy(file: File, body: bytes, stamp: bytes) -> None:
    """Write and sync one identity file: the body, zero padding, the stamp and a CRC of them all."""
    min_bytes = max(len(body) + len(stamp) + _CRC.size, file.size())
    file_bytes = ceil(min_bytes / COPY_BYTES) * COPY_BYTES
    padded = body.ljust(file_bytes - len(stamp) - _CRC.size, b"\0") + stamp
    file.pwrite([padded + _CRC.pack(crc32c(padded))], 0)
    file.sync()


def _is_valid(disk: Disk, name: str) -> bool:
    try:
        _read(disk, name)
    except (ValueError, OSError):
        return False
    return True


def _read(disk: Disk, name: str) -> NodeIdentity:
    """Read one copy of the identity. Raises OSError, or ValueError if the checksum is wrong."""
    file = disk.open(name)
    try:
        content = file.pread(file.size(), 0)
    finally:
        file.close()
    body = content[: -_CRC.size]
    if len(content) <= _CRC.size or content[-_CRC.size :] != _CRC.pack(crc32c(body)):
        raise ValueError(f"{name} is damaged")
    format_version, *fields = cbor2.loads(body)
    if format_version not in range(1, _FORMAT + 1):
        raise StorageDamaged(
            f"{name} is of format {format_version}, this version reads 1 to {_FORMAT}: use a newer Plait"
        )
    # Older formats lack some of the last four fields.
    defaults = [[], [], "", []]  # start nonces, contacts, cluster, addresses
    present_count = len(fields) - _FIRST_FIELDS  # how many of those four the file has
    fields += defaults[present_count:]
    node_id, disk_id, starts, founders, start_nonces, contact_rows, cluster, addresses = fields
    contacts = {
        node: PeerContact(Incarnation(peer_start, nonce), own_start)
        for node, peer_start, nonce, own_start in contact_rows
    }
    running_on = _decode_stamp(body)
    return NodeIdentity(
        node_id,
        disk_id,
        starts,
        dict(founders),
        dict(start_nonces),
        contacts,
        cluster,
        dict(addresses),
        running_on,
    )


def _encode_stamp(stamp: FileStamp | None) -> bytes:
    if stamp is None:
        return b""
    return _STAMP.pack(stamp.inode, stamp.born_ns, stamp.changed_ns, _STAMP_MAGIC)


def _decode_stamp(body: bytes) -> FileStamp | None:
    if not body.endswith(_STAMP_MAGIC):
        return None
    inode, born_ns, changed_ns, _ = _STAMP.unpack(body[-_STAMP.size :])
    return FileStamp(inode, born_ns, changed_ns)


def _encode(identity: NodeIdentity) -> bytes:
    founders = sorted(identity.founders.items())
    contact_rows = [
        [node, contact.incarnation.number, contact.incarnation.token, contact.start]
        for node, contact in sorted(identity.contacts.items())
    ]
    start_nonces = sorted(identity.start_nonces.items())
    addresses = sorted(identity.addresses.items())
    fields = [
        identity.node_id,
        identity.disk,
        identity.starts,
        founders,
        start_nonces,
        contact_rows,
        identity.cluster,
        addresses,
    ]
    return cbor2.dumps([_FORMAT, *fields])
