"""Assembles a node from storage, Raft groups, partitions and the broker facade.

With an empty data directory, a node bootstraps a cluster (alone or with `initial`) or joins one. Otherwise it
resumes its stored identity. It then connects to peers, registers in the catalogue and opens its replicas. Close
the gateways before the node.

A service's `reconcile` makes it look at the current state again.

The *founders* are the nodes that bootstrapped the cluster. `identity.founders` is empty until they have done so,
and stays empty on a node that joined later.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256

import structlog
import trio
from msgspec.structs import replace

from cluster.admission.limit_log import LimitLog
from cluster.admission.limits import NodePressure, Storage
from cluster.catalogue.cluster_settings import SILENCE_MS_DEFAULT
from cluster.catalogue.definitions import AffectsSettings
from cluster.catalogue.machine import METADATA_GROUP, Result, initial_voters
from cluster.catalogue.topics import Topic
from cluster.model.account_commands import AccountCommand, EnableAuthentication
from cluster.model.commands import (
    ActivateFeatures,
    Bootstrap,
    ChangeTopic,
    CompleteReassignment,
    CreateTopic,
    DeleteTopic,
    RegisterNode,
    ResizeTopic,
    SetHomes,
)
from cluster.model.definition_commands import ChangeClusterSettings, Definition
from cluster.model.features import FEATURES
from cluster.model.nodes import Node as ClusterNode
from cluster.model.redis_key_commands import KeyCommand, RewindTime
from cluster.model.subscription_commands import SubscriptionCommand
from cluster.model.topic_settings import pinned_node
from node.broker.admin.cluster import ClusterAdmin
from node.broker.auto_delete.dead_letter_drain import AutoDeleter, DeadLetterProbe
from node.broker.auto_delete.ephemeral_subscriptions import EphemeralSubscriptions
from node.broker.auto_delete.exclusive_queues import ExclusiveQueues
from node.broker.consume.attachment import Attachments
from node.broker.exchanges.dead_letter_router import CatalogueRouter
from node.broker.facade import Broker
from node.broker.publisher import publish_dead_letters
from node.broker.resolver import NameResolver
from node.broker.service import BrokerContext
from node.broker.topology import Topology
from node.clock.cluster_clock import ClusterClock
from node.clock.monitor import ClockMonitor
from node.comparison.comparer import Comparer
from node.locality.homes import Homes
from node.metadata.bootstrap import ClusterBootstrap
from node.metadata.controller import Controller, ControllerSettings
from node.metadata.coordinator_count import default_coordinators, warn_if_coordinators_differ
from node.metadata.emptied_node import FIRST_NODE, EmptiedNodeWatch, check_not_second_cluster
from node.metadata.feature_upgrade import FeatureUpgrader
from node.metadata.floor import refuse_old_peers
from node.metadata.host import Shard, declare_shards, other_hosts
from node.metadata.identity import DISK_BITS, FILES, IdentityFile, NodeIdentity, read_identity
from node.metadata.join import SHARD, JoinHandler, ask_members, join_cluster
from node.metadata.live_copy import LiveCopyCheck, is_live_copy
from node.metadata.load_survey import LoadSurvey
from node.metadata.peer_addresses import PeerAddresses
from node.metadata.rejoin import AddressExchange, replace_initial_node
from node.metadata.running_original import check_original_has_stopped
from node.metadata.service import Metadata
from node.metadata.siblings import Siblings
from node.monitoring.health import CONNECTING, OPENING, REGISTERING, SERVING, Health
from node.monitoring.resource_monitor import ResourceMonitor
from node.monitoring.status import StatusService
from node.partition.context import PartitionContext, Tap
from node.raft_groups.announcements import Announcements
from node.raft_groups.controlled_shutdown import ControlledShutdown
from node.raft_groups.disk_alarms import DiskAlarms
from node.raft_groups.full_follower import FullFollower
from node.raft_groups.kept_entries import KeptEntries
from node.raft_groups.leader_cache import LeaderCache
from node.raft_groups.leader_moves import LeaderMoves
from node.raft_groups.leadership_offers import HOLD_MS, LeadershipOffers
from node.raft_groups.preferred_leader import LeaderBalancer
from node.raft_groups.reassignment import Reassigner
from node.raft_groups.registry import GroupRegistry
from node.replicas import Replicas
from node.routing.consumer_cleanup import ConsumerCleanup
from node.routing.consumer_proxy import ConsumerRouter
from node.routing.publish_forwarder import PublishForwarder
from node.routing.redis.unread import find_unread
from node.routing.remote_consumers import RemoteConsumers
from node.routing.rpc_client import RpcClient
from node.routing.rpc_server import RpcServer
from node.rpc.jobs import AwaitJobsRpc
from node.rpc.partition import FindOffsetRpc, IdempotentCommandRpc, ReleaseLeasesRpc, ServeReadersRpc
from node.rpc.rate_limits import BorrowPermitsRpc
from node.rpc.transactions import TransactionMarkerRpc
from node.slow_hosts.monitor import SlowHosts
from node.state.forward_dedup import incarnation_of
from plait.wire.addresses import join_address
from plait.wire.batch import BatchLimits
from plait.wire.errors import AlreadyExists, BadRequest, PlaitError, StorageDamaged, Unavailable
from replication.group.driver import Group
from replication.peers.auth import ClusterKey
from replication.peers.incarnations import TOKEN_BITS
from replication.peers.join import Join
from replication.peers.peers import Peers
from replication.peers.protocol import CLUSTER_REPLACED, Identity
from replication.peers.settings import PeerSettings
from replication.raft.membership import Membership
from replication.raft.settings import RaftSettings
from replication.runtime.actor import Actor, ActorScheduler
from replication.runtime.environment import Environment
from replication.runtime.promise import spawn
from replication.runtime.task_pool import TaskPool
from replication.storage.store import LOCK, StorageFailed, StorageSettings, Store

Address = tuple[str, int]
_INITIAL_PREFIX = "members "
"""Begins the name of a cluster that was bootstrapped with `initial`."""


@dataclass(frozen=True, slots=True)
class NodeSettings:
    """A node's startup configuration."""

    name: str = ""
    """Display name. Defaults to "node-<id>"."""
    limits: BatchLimits = field(default_factory=BatchLimits)
    storage: StorageSettings = field(default_factory=StorageSettings)
    memory_bytes_max: int | None = None
    """Memory use at which publishes are refused. None uses the cluster's `memory_percent`."""
    shares_space: bool = False
    """Whether the free-space threshold comes from the cluster settings instead of `storage`."""
    node_id: int = 1
    """The id used when bootstrapping. A joining node is assigned its id."""
    initial: Mapping[int, Address] | None = None
    """Peer addresses of the nodes that bootstrap the cluster, including this one."""
    join: Sequence[Address] = ()
    """Peer addresses of an existing cluster, to join if the data directory is empty."""
    coordinators: int | None = None
    """Coordinator partitions of a cluster that this node bootstraps. None derives them from its size."""
    peer_listen: Address | None = None
    """Bind address for peers. Defaults to the advertised address; without either, the node does not listen."""
    peer_optional: bool = False
    """Whether a single node starts even if it cannot bind the peer address."""
    peer: Address | None = None
    """Advertised peer address. Defaults to the one in `initial`, then to the bind address."""
    native: Address | None = None
    """Advertised client address, used in leader hints. None advertises no address."""
    rack: str = ""
    shard: Shard = field(default_factory=Shard)
    secret: bytes = field(default=b"", repr=False)
    """Shared secret for peer authentication. An empty secret disables authentication."""
    previous_secret: bytes = field(default=b"", repr=False)
    authentication: EnableAuthentication | None = None
    """The command that turns client authentication on. With it, this node serves no anonymous client."""
    raft: RaftSettings = field(default_factory=RaftSettings)
    peers: PeerSettings = field(default_factory=PeerSettings)
    spread_leaders: bool = True
    """Whether to transfer leadership to the preferred leaders."""
    unstable_hold_ms: int = HOLD_MS
    """A peer that goes down gets no leaderships for this long, times the number of its earlier recent losses."""
    controller: ControllerSettings = field(default_factory=ControllerSettings)
    tap: Tap | None = None
    """The hook through which partitions report to the controls of `plait serve --testing`."""


class Node:
    """A running node. Create it with `open`; gateways use `broker`."""

    broker: Broker
    peers: Peers

    def __init__(self, environment: Environment, settings: NodeSettings, health: Health | None = None) -> None:
        clock = environment.clock
        if not isinstance(clock, ClusterClock):
            clock = ClusterClock(clock)
        self.clock = clock
        environment = dataclasses.replace(environment, clock=clock)
        self._environment = environment
        self.health = health or Health()
        self._settings = settings
        self._logger = structlog.get_logger("plait.node")
        self.pressure = NodePressure()
        self.limits_reached = LimitLog(self.pressure.limits_reached, environment.clock.monotonic_ns)
        """Records the limits that were reached, other than those of a single partition."""
        self.scheduler = ActorScheduler(environment.clock, self._actor_failed, environment.turn)
        self.tasks = TaskPool(self.scheduler, environment.tasks)
        self._key: ClusterKey | None = None
        self._is_new = False
        self._serves_catalogue = False
        self._is_on_copy = False
        self._emptied_watch: EmptiedNodeWatch | None = None
        self._peer = settings.peer
        if self._peer is None and settings.initial:
            self._peer = settings.initial.get(settings.node_id)
        self.removed = trio.Event()
        """Set when the cluster removes this node. The caller must then shut the node down."""
        self.replaced = ""
        """Set with `removed` if `plait recover` replaced the cluster: the message for the operator."""

    @classmethod
    async def open(
        cls, environment: Environment, settings: NodeSettings | None = None, health: Health | None = None
    ) -> Node:
        """Recover the data directory, wait for a quorum and start serving. `health` reports the progress.

        Raises OSError for an unusable directory or address, StorageDamaged for an unreadable catalogue, and
        BadRequest or AlreadyExists if the settings conflict with the node's identity.
        """
        node = cls(environment, settings or NodeSettings(), health)
        try:
            await node._open()
        except Exception:
            if node.health.peers is not None:  # free the peer address for the next attempt
                await node.health.peers.close()
            raise
        return node

    @property
    def node_id(self) -> int:
        return self._identity.identity.node_id

    async def hand_over(self) -> None:
        """Transfer leaderships to other nodes where possible. This is the first step of a graceful shutdown."""
        self._leader_balancer.stop()
        await self.handover.run()
        await self.leader_moves.finish()

    def has_successor(self) -> bool:
        """Return whether another host can serve this node's clients after it has stopped."""
        return bool(self._other_hosts(filter(self.handover.may_lead, self.peers.nodes_up())))

    async def close(self) -> None:
        """Fail pending requests, disconnect from peers and close the storage."""
        self.leader_moves.flush()
        self.rpc.stop()
        for partition in self.replicas.all_partitions():
            partition.close(
                Unavailable("this node is shutting down; nothing was done; reconnect or use another node")
            )
        await self.peers.close()
        await self.store.close(before_unlock=self._record_clean_stop)

    async def _record_clean_stop(self) -> None:
        """Allow the directory to be moved, unless it is a copy that has yet to catch up."""
        if self._identity.identity.running_on == self._lock_stamp:
            with suppress(OSError):  # the directory then counts as a killed node's
                await self._identity.update(lambda known: replace(known, running_on=None))

    async def _open(self) -> None:
        stored_identity = await self._open_storage()
        self.health.stage = CONNECTING
        identity = await self._establish_identity(stored_identity)
        await self._connect_peers()
        self.health.peers = self.peers
        self.health.stage = REGISTERING
        await self._register(identity)
        self.health.stage = OPENING
        await self._open_replicas()
        if self._emptied_watch is not None:
            await self._emptied_watch.wait()
        if self._is_on_copy:
            finish = self._live_copy.finish
            self._environment.tasks.spawn(
                "live copy", finish, self.groups.opened, self._identity, self._lock_stamp
            )
        if self._settings.authentication is not None:
            await self.broker.auth.enable(self._settings.authentication)
        self._start_monitors()
        self.peers.on_removed = self._on_removed
        self.health.stage = SERVING

    async def _open_storage(self) -> NodeIdentity | None:
        """Lock and recover the data directory. Return its identity, or None if it is new."""
        environment = self._environment
        read = partial(read_identity, environment.disk)
        await environment.tasks.offload("identity", read)  # refuses a newer format before the store writes
        storage = dataclasses.replace(self._settings.storage, shards=self._settings.shard.count)
        self.store = await Store.open(environment, storage)
        self.health.store = self.store
        identity = await environment.tasks.offload("identity", self._read_locked_identity)
        self._check_storage(identity)
        environment.tasks.spawn("storage", self.store.run)
        environment.tasks.spawn("actors", self.scheduler.run)
        return identity

    def _read_locked_identity(self) -> NodeIdentity | None:
        """Read the identity again, now that the directory is locked, and check where it comes from (blocking)."""
        disk = self._environment.disk
        identity = read_identity(disk)
        self._lock_stamp = disk.stamp(LOCK)
        self._is_new = identity is None
        if identity is not None:
            self._is_on_copy = is_live_copy(identity, self._lock_stamp)
            if list(identity.founders) == [identity.node_id]:
                check_not_second_cluster(disk)
        return identity

    async def _establish_identity(self, stored: NodeIdentity | None) -> NodeIdentity:
        """Resume or create this node's identity, and check it against the settings and the cluster."""
        environment = self._environment
        settings = self._settings
        if settings.secret:
            derive = partial(ClusterKey, settings.secret, settings.previous_secret)
            self._key = await environment.tasks.offload("secret", derive)
        identity = stored if stored is not None else await self._create_identity()
        if settings.initial is not None and not identity.founders:
            identity = await self._take_initial_place(identity, settings.initial)
            settings = self._settings  # `initial` may have become `join`
        self._check_identity(identity)
        address = join_address(*self._peer) if self._peer is not None else ""
        await check_original_has_stopped(environment, identity, address, self._key)
        self._identity = IdentityFile(environment, identity)
        if stored is not None and settings.join:  # fails if those nodes belong to another cluster
            await ask_members(environment, settings.join, self._join_request(identity), self._key)
        return identity

    async def _register(self, identity: NodeIdentity) -> None:
        """Find the other members, agree on the time, and record this start in the catalogue."""
        exchange = AddressExchange(self._environment, self.peers, self._peer_addresses, self._peer)
        if self.peers.nodes_known() and self._has_peer_port():
            join = self._join_request(identity)
            self._environment.tasks.spawn("rejoin", exchange.run, self._settings.join, join, self._key)
        if self._is_on_copy:
            self._logger.warning("the data directory is a copy of a running or killed node's")
            await self._live_copy.collect_floors(self._settings.shard.siblings)
        await self.clock_monitor.start()
        await self._open_catalogue()
        await self.clock_monitor.compare()  # needs a majority, which is up now that this node has registered
        exchange.stop()
        self._peer_addresses.on_registered(self.metadata.catalogue)
        self.peers.members_only = True

    def _has_peer_port(self) -> bool:
        """Return whether this node advertises a peer address whose port is known."""
        if self._peer is None:
            return False
        _, port = self._peer
        return port != 0

    def _start_monitors(self) -> None:
        environment = self._environment
        settings = self._settings
        self.watch = ResourceMonitor(
            environment,
            self.store,
            self.pressure,
            self.groups.leadership_log,
            lambda: self.metadata.catalogue.settings,
            settings.memory_bytes_max,
            self._on_disk_sampled,
            has_peers=self._has_other_hosts,
            shares_space=settings.shares_space,
            shards=settings.shard.count,
            on_delays=self.slow_hosts.sample,
        )
        environment.tasks.spawn("watch", self.watch.run)
        environment.tasks.spawn("clock", self.clock_monitor.run, self._on_tick)

    def _check_storage(self, identity: NodeIdentity | None) -> None:
        """Raise StorageDamaged if data is lost and no other host can have a copy.

        This is about `unattributed_loss`: damage for which the store cannot tell which Raft groups it has hit.
        """
        if identity is None:
            return
        nodes = {*identity.addresses, *(self._settings.initial or ())}
        is_only_host = nodes.issubset({identity.node_id, *self._settings.shard.siblings})
        if is_only_host and self.store.unattributed_loss is not None:
            raise StorageDamaged(
                f"{self.store.unattributed_loss}, so acknowledged messages may be lost. "
                "Restore the file from a backup, or salvage the rest with `plait recover`"
            )

    # identity and peers

    async def _create_identity(self) -> NodeIdentity:
        """Create the identity of a new node. Raises StorageDamaged if the data directory is not empty."""
        settings = self._settings
        environment = self._environment
        if self.store.groups():
            raise StorageDamaged(
                f"this data directory has messages, but its node identity files ({' and '.join(FILES)}) "
                "are missing; restore one of them, or run `plait recover`"
            )
        disk = environment.random.getrandbits(DISK_BITS) | 1  # never 0
        if settings.join:
            identity = NodeIdentity(node_id=0, disk=disk, starts=0)  # the cluster assigns the id
            joined = await join_cluster(environment, settings.join, self._join_request(identity), self._key)
            addresses = dict(joined.addresses)
            return replace(identity, node_id=joined.node, cluster=joined.cluster, addresses=addresses)
        if settings.initial is not None:
            return NodeIdentity(settings.node_id, disk, starts=0, cluster=_name_of_cluster(settings.initial))
        alone = NodeIdentity(settings.node_id, disk, starts=0, founders={settings.node_id: disk})
        return replace(alone, cluster=alone.cluster_id)

    async def _take_initial_place(self, identity: NodeIdentity, initial: Mapping[int, Address]) -> NodeIdentity:
        """Handle a node that starts with `initial`, although its cluster may have been bootstrapped long ago.

        If the node has no data, and the cluster has drained or removed its id, it joins under a new id. The other
        addresses in `initial` then serve as `join`. Otherwise this changes nothing.
        """
        others = [address for node, address in initial.items() if node != self._settings.node_id]
        has_configured_id = identity.node_id == self._settings.node_id
        if others and has_configured_id and not self.store.groups():
            join = self._join_request(identity)
            identity = await replace_initial_node(self._environment, identity, others, join, self._key)
        if identity.node_id > max(initial):  # the cluster has given this node a new id
            self._settings = dataclasses.replace(self._settings, initial=None, join=others)
        return identity

    def _join_request(self, identity: NodeIdentity) -> Join:
        settings = self._settings
        if self._peer is None or not self._has_peer_port():
            raise BadRequest("a joining node must advertise a peer address; set an address with a port")
        return Join(
            identity.disk,
            settings.name or "node",
            join_address(*self._peer),
            join_address(*settings.native) if settings.native is not None else "",
            settings.rack,
            FEATURES,
            identity.cluster,
            identity.node_id,
            extras={SHARD: settings.shard.number} if settings.shard.number else {},
        )

    def _check_identity(self, identity: NodeIdentity) -> None:
        """Raise BadRequest if the stored identity conflicts with the settings."""
        initial = self._settings.initial
        if initial is None:
            return
        if identity.node_id != self._settings.node_id:
            raise BadRequest(
                f"this is the data directory of node {identity.node_id}, not {self._settings.node_id}; "
                "correct the node id or the directory"
            )
        if identity.founders and sorted(identity.founders) != sorted(initial):
            raise BadRequest(
                f"this node's cluster was bootstrapped by the nodes {sorted(identity.founders)}, not "
                f"{sorted(initial)}; omit --initial, which is only needed for the first start and no longer "
                "applies after `plait recover`, or use another directory"
            )

    async def _connect_peers(self) -> None:
        """Increment the stored start count, connect to peers, and bootstrap the cluster if it is new."""
        settings = self._settings
        environment = self._environment
        nonce = environment.random.getrandbits(TOKEN_BITS)
        stamp = self._identity.identity.running_on if self._is_on_copy else self._lock_stamp
        identity = await self._update_identity(lambda known: replace(known.started(nonce), running_on=stamp))
        own = Identity(identity.cluster, identity.node_id, identity.starts, identity.start_nonces)
        peers = Peers(environment, self.scheduler, own, settings.peers, self._key)
        self.peers = peers
        peers.incarnations = {node: contact.incarnation for node, contact in identity.contacts.items()}
        peers.save_incarnation = self._identity.record_contact
        peers.on_stale_disk = self._abort_startup
        peers.on_removed = partial(self._abort_startup, error=AlreadyExists)
        has_just_joined = bool(settings.join) and not self.store.groups()
        # A node that has just joined a large cluster knows only some members, so it must accept unknown ones.
        peers.members_only = not has_just_joined
        self._guard_against_wrong_disks(identity)
        self.clock_monitor = ClockMonitor(environment, self.clock, peers)
        self._peer_addresses = PeerAddresses(peers, self._identity, environment.tasks)
        if settings.initial:
            nodes = sorted(settings.initial)
        elif identity.founders:
            nodes = sorted(identity.founders)
        else:
            nodes = [identity.node_id]
        bootstrap = ClusterBootstrap(identity, nodes, peers, environment.clock)
        await self._listen()
        self._peer_addresses.connect_all(identity.addresses)
        if settings.initial is not None:
            self._peer_addresses.announce(
                {node: join_address(*address) for node, address in settings.initial.items()}
            )
        # Bootstrap if that is still to do. A replacement node has no founders either, but has joined a cluster.
        if (
            settings.initial is not None
            and not identity.founders
            and identity.cluster == _name_of_cluster(settings.initial)
        ):
            founders = await bootstrap.agree()
            bootstrap.identity = await self._update_identity(lambda known: replace(known, founders=founders))

    def _guard_against_wrong_disks(self, identity: NodeIdentity) -> None:
        """Prepare for a member, maybe this node, whose disk is an older copy or was emptied."""
        environment = self._environment
        self._live_copy = LiveCopyCheck(environment.clock, self.peers, self.store)
        self.health.copy_waits = lambda: self._live_copy.waits_for
        self._kept_entries = KeptEntries(
            environment, self.peers, self.store, lambda group, replica: self._reassigner.on_lost(group, replica)
        )
        if not identity.cluster.startswith(_INITIAL_PREFIX):
            self.peers.eagerly_dialed = FIRST_NODE
        has_just_founded = self._is_new and list(identity.founders) == [identity.node_id]
        _, port = self._settings.peer_listen or self._peer or ("", 0)
        if has_just_founded and port != 0:  # no cluster can know a port that is yet to be chosen
            self._emptied_watch = EmptiedNodeWatch(environment, self.peers, self._has_other_hosts)

    async def _listen(self) -> None:
        settings = self._settings
        where = settings.peer_listen or self._peer
        if where is None:
            return
        host, port = where
        try:
            listening = await self.peers.listen(host, port)
        except OSError as error:
            # A node that has founded its cluster alone can do without the peer port.
            if settings.peer_optional and list(self._identity.identity.founders) == [self.node_id]:
                self._logger.warning("no node can join this one", address=f"{host}:{port}", why=error.strerror)
                return
            # The two file name arguments tell the caller which listener failed, and at which address.
            raise OSError(error.errno, error.strerror, "peers", None, f"{host}:{port}") from error
        self._peer = self._peer or listening

    async def _update_identity(self, changed: Callable[[NodeIdentity], NodeIdentity]) -> NodeIdentity:
        """Persist a change to the node's identity during startup. Raises StorageFailed."""
        try:
            return await self._identity.update(changed)
        except OSError as error:
            raise StorageFailed(f"cannot start: the node identity file cannot be written: {error}") from error

    def _abort_startup(self, reason: str, error: type[PlaitError] = StorageDamaged) -> None:
        """Abort startup because a peer reports that this data directory is stale or that the node was removed."""

        # Raising here would reach only the peer link that calls this. An error in a new task ends the whole node.
        async def end() -> None:
            raise error(f"{reason} [reported by another node]")

        self._environment.tasks.spawn("outlived", end)

    def _on_removed(self, reason: str) -> None:
        if not self.removed.is_set():
            self._logger.info("removed from the cluster", why=reason)
            self.replaced = reason if reason.startswith(CLUSTER_REPLACED) else ""
            self.removed.set()

    # assembly

    async def _open_catalogue(self) -> None:
        settings = self._settings
        environment = self._environment
        identity = self._identity.identity
        founders = dict(identity.founders)
        coordinators = settings.coordinators or default_coordinators(len(founders), settings.shard.count)
        bootstrap = None
        if founders:
            bootstrap = Bootstrap(identity.cluster_id, initial_nodes=founders, coordinators=coordinators)
        metadata = Metadata(self.scheduler, self.tasks, environment, identity.node_id, bootstrap, self.peers)
        self.metadata = metadata
        self.health.metadata = metadata
        self._live_copy.was_removed = metadata.catalogue.node_was_removed
        self.clock_monitor.voters = self._other_hosts
        # Until then, the node can go back to a release that cannot read WAL files as segments.
        self.store.keep_wal_files(lambda: metadata.has_reached_floor)
        self.store.stagger_rotation(identity.node_id)
        self.store.throttle.delay_ms = lambda: metadata.catalogue.settings.background_delay_ms
        self.groups = GroupRegistry(
            environment,
            self.scheduler,
            self.store,
            identity.node_id,
            settings.raft,
            self.peers,
            self._kept_entries,
            self._live_copy.floors,
            lambda: metadata.catalogue.settings.move_bytes_per_s,
        )
        self.leader_moves = LeaderMoves(environment.clock, environment.tasks, metadata.catalogue, identity.node_id)
        self._create_leadership_services()
        self._create_services()
        members = None
        if founders:
            votes = initial_voters(founders)
            # A catalogue replica's id is its node's id.
            voters = {node: node for node in founders if votes[node]}
            learners = {node: node for node in founders if not votes[node]}
            members = Membership(voters, learners)
        await self.groups.open(METADATA_GROUP, identity.node_id, metadata.replica, members, eager=False)
        self.groups.opened[METADATA_GROUP].prepare_entry = metadata.prepare_entry
        if self._is_alone():
            await metadata.replica.settled.wait()  # until the replica leads, or has failed for good
        await metadata.join(
            RegisterNode(
                identity.node_id,
                settings.name or f"node-{identity.node_id}",
                0,  # log_time_ms
                identity.starts,
                join_address(*settings.native) if settings.native is not None else "",
                join_address(*self._peer) if self._peer is not None else "",
                settings.rack,
                FEATURES,
            )
        )
        if settings.shard.number == 0:
            warn_if_coordinators_differ(metadata.catalogue, settings.coordinators)
        await declare_shards(metadata, settings.shard, environment.clock)
        self._record_peer_starts()
        own = (identity.node_id, join_address(*self._peer) if self._peer is not None else "")
        self.peers.on_join = JoinHandler(metadata, identity.cluster, own).admit

    def _record_peer_starts(self) -> None:
        """Give the links each peer's registered start count, so that they reject a stale data directory."""
        for node in self.metadata.catalogue.nodes():
            # `seen.number` is the last start of which this node has direct knowledge. If the catalogue knows a
            # later one, it is stored as `later`, and the links refuse a peer whose start count is below it. They
            # accept an equal count, because a peer that was only cut off returns without a restart.
            start = node.incarnation
            seen = self.peers.last_incarnation(node.node_id)
            if start > seen.number and node.node_id != self.node_id:
                self.peers.incarnations[node.node_id] = replace(seen, later=start)

    def _is_alone(self) -> bool:
        """Return whether this node has the catalogue's only replica, apart from its host's other shards."""
        group = self.metadata.replica.group
        if group is None or self._settings.shard.number != 0:
            return False
        return group.membership.members().keys() - set(self._settings.shard.siblings) == {self.node_id}

    def _has_other_hosts(self) -> bool:
        hosts = self.metadata.catalogue.hosts_by_node().values()
        return len(set(hosts)) > 1

    def _other_hosts(self, nodes: Iterable[int]) -> list[int]:
        return other_hosts(self.metadata.catalogue, self.node_id, nodes)

    def _create_leadership_services(self) -> None:
        """Create the background services for leadership and membership changes."""
        scheduler = self.scheduler
        metadata = self.metadata
        catalogue = metadata.catalogue
        self._reassigner = Reassigner(
            scheduler,
            catalogue,
            self.node_id,
            metadata.submit_nowait,
            lambda node: self._leader_balancer.is_healthy(node),
            self.leader_moves.move,
        )
        self.slow_hosts = SlowHosts(self.peers, catalogue, lambda: self._leader_balancer.reconcile())
        self.health.slowness = self.slow_hosts.own
        self._announcements = Announcements(scheduler, self.peers, catalogue, self.groups.find)
        self._disk_alarms = DiskAlarms(self.peers, self.pressure, self._on_disk_alarm_changed, self._other_hosts)
        metadata.nodes_without_space = self._disk_alarms.nodes_without_space
        outages = metadata.outages
        tasks = self._environment.tasks
        offers = LeadershipOffers(
            scheduler.clock,
            self.peers,
            outages,
            catalogue,
            lambda version: spawn(tasks, "leadership offer", metadata.wait_for_version(version)),
            self._settings.unstable_hold_ms,
            self._announcements,
            self.slow_hosts.is_set_aside,
            is_serving=lambda: self.health.stage == SERVING and not self.health.catching_up,
        )
        self.handover = ControlledShutdown(
            self._environment.clock,
            self.peers,
            lambda: list(self.groups.opened.values()),
            offers.wait_ms,
            self.leader_moves.move,
        )
        self._leader_balancer: LeaderBalancer = LeaderBalancer(
            scheduler,
            catalogue,
            self.node_id,
            lambda node: self.handover.may_lead(node) and self._disk_alarms.has_space(node),
            self.pressure.transferring,
            use_preferred=self._settings.spread_leaders,
            offer=offers.offer,
            is_slow=self.slow_hosts.is_set_aside,
            wait_ms=offers.wait_ms,
            move_leader=self.leader_moves.move,
        )
        outages.on_bridges = lambda: self._leader_balancer.on_bridges(outages.bridges)

    def _create_services(self) -> None:
        """Create the background services for placement, automatic deletion and upgrades."""
        scheduler = self.scheduler
        metadata = self.metadata
        is_up = self.peers.is_up
        catalogue = metadata.catalogue
        self._full_follower = FullFollower(
            self._environment, self.peers, self.store, self.groups.space, self.groups.opened, self.pressure
        )
        self._full_follower.update()
        self._load_survey = LoadSurvey(self.peers, catalogue, self.store)
        self._controller = Controller(
            scheduler,
            catalogue,
            self.node_id,
            is_up,
            metadata.submit_nowait,
            self._settings.controller,
            self._load_survey.take,
        )
        self._auto_deleter = AutoDeleter(metadata.submit_nowait, self._environment.tasks)
        self._exclusives = ExclusiveQueues(
            scheduler,
            catalogue,
            lambda: (metadata.node_id, metadata.incarnation),
            metadata.leader_hints.min_live_incarnation,
            lambda: metadata.leads_above_floor,
            metadata.submit_nowait,
            self._auto_deleter.delete,
            is_up,
            self.peers.has_exited,
        )
        self._ephemeral_subscriptions = EphemeralSubscriptions(scheduler, catalogue, self._auto_deleter.delete)
        self._feature_upgrader = FeatureUpgrader(scheduler, catalogue, metadata.replica)
        self._comparer = Comparer(
            metadata, self.peers, self.groups, self.leader_moves.move, self._controller.reconcile
        )
        self.peers.on_node.append(self._node_changed)
        metadata.on_role_change = self._on_catalogue_leadership
        metadata.on_change = self._notify_background_services  # until `_open_replicas` replaces it

    async def _open_replicas(self) -> None:
        environment = self._environment
        metadata = self.metadata
        self.replicas = Replicas(self.groups, self._context(), metadata.catalogue)
        self.replicas.on_assignment = self._on_assignment
        self.replicas.on_lost = self._reassigner.on_lost
        metadata.on_change = self._apply_catalogue_change
        metadata.on_misplaced = self.replicas.misplaced.update
        self.broker = self._make_broker()
        await self.replicas.open_all()
        self.groups.is_starting = False
        environment.tasks.spawn("catalogue", self.replicas.follow_catalogue)
        self._on_assignment(METADATA_GROUP)
        # A partition's "home" is the host near its clients, which should lead it.
        homes = Homes(
            self.peers,
            metadata.catalogue,
            self.replicas.traffic,
            self.replicas.leads,
            self._leader_balancer.is_healthy,
            metadata.submit,
        )
        self._load_survey.activity = homes.activity
        environment.tasks.spawn("homes", homes.run)

    def _make_broker(self) -> Broker:
        environment = self._environment
        metadata = self.metadata
        replicas = self.replicas
        peers = self.peers
        deleted = metadata.catalogue.group_is_deleted
        leaders = LeaderCache(self.node_id, replicas.group, metadata.leader_hints.nodes_of, metadata.outages)
        rpc = RpcClient(
            leaders,
            replicas,
            replicas.leads,
            metadata.catalogue,
            peers,
            self.tasks,
            environment.clock,
            metadata.require_level,
        )
        self.rpc = rpc
        self._dead_letter_probe = DeadLetterProbe(metadata, rpc)
        self._auto_deleter.probe = self._dead_letter_probe
        replicas.coordinators.send_marker = lambda group, *fields: rpc.call(group, TransactionMarkerRpc(*fields))
        incarnation = incarnation_of(metadata.node_id, metadata.incarnation)
        forwarder = PublishForwarder(
            self.scheduler,
            leaders,
            replicas,
            deleted,
            peers,
            incarnation,
            self.pressure,
        )
        self.forwarder = forwarder
        rpc_server = RpcServer(peers, replicas, deleted)
        self.rpc_server = rpc_server
        replicas.on_closed = [forwarder.forget, leaders.forget, rpc_server.forget]
        cleanup = ConsumerCleanup(
            self.scheduler, lambda group, names: rpc.call(group, ReleaseLeasesRpc(names)), deleted
        )
        consumer_router = ConsumerRouter(
            rpc, replicas, deleted, cleanup.enqueue, peers, self.scheduler, self.tasks, environment.clock
        )
        # This object registers its handlers with `peers`, which keeps it alive.
        RemoteConsumers(self.scheduler, peers, replicas)
        self.status = self._make_status_service()
        self._resolver = NameResolver(metadata, self.tasks)
        self._attachments = Attachments(metadata.catalogue, self.scheduler, rpc.leaders.node_id)
        context = self._broker_context()
        topology = Topology(context, self._announcements, self.groups, self._leader_balancer.is_healthy)
        return Broker(
            context,
            forwarder,
            consumer_router,
            self._attachments,
            self._exclusives,
            ClusterAdmin(context, self.status, self._comparer),
            topology,
            self._announcements.listener_hosts,
            Siblings(metadata.catalogue, peers, self._settings.shard),
            self.limits_reached,
        )

    def _broker_context(self) -> BrokerContext:
        environment = self._environment
        return BrokerContext(
            self.metadata,
            self._resolver,
            self.rpc,
            self.replicas,
            self.peers,
            self.tasks,
            environment.clock,
            self._settings.limits,
            environment.download,
            environment.download_from_kubernetes,
            environment.objects,
        )

    def _make_status_service(self) -> StatusService:
        return StatusService(
            self._environment,
            self.health,
            self.metadata.catalogue,
            self.peers,
            self.groups,
            self.replicas,
            self.store,
            self.limits_reached,
            self.pressure,
            self.leader_moves,
        )

    def _context(self) -> PartitionContext:
        """Build the partitions' context. Some of its lambdas use services that `_make_broker` creates later."""
        environment = self._environment
        catalogue = self.metadata.catalogue
        return PartitionContext(
            self.scheduler,
            environment.clock,
            self.tasks,
            self.pressure,
            alone=lambda: len(catalogue.hosts_by_node()) <= 1,
            leader_hints=self.metadata.leader_hints,
            topic=lambda name: catalogue.topic(name),
            is_deleted=catalogue.group_is_deleted,
            throttle=self.store.throttle,
            cluster_settings=lambda: catalogue.settings,
            features=lambda: catalogue.features,
            catalogue_version=lambda: catalogue.version,
            subscriptions=lambda topic_id: (catalogue.version, catalogue.subscriptions.of_topic(topic_id)),
            send_dead_letters=lambda queue, group, batch: publish_dead_letters(
                self._resolver, self.forwarder, queue, group, batch
            ),
            submit_to_leader=lambda group, command: self.rpc.call(group, IdempotentCommandRpc(command)),
            leader_end_offset=lambda group: self.rpc.call(group, FindOffsetRpc("end")),
            await_jobs=lambda group, ranges: self.rpc.call(group, AwaitJobsRpc(ranges)),
            request_permits=lambda group, request: self.rpc.call(group, BorrowPermitsRpc(request)),
            find_unread=lambda topic: find_unread(self.rpc, self.metadata.catalogue, topic),
            may_serve_readers=lambda group: self.rpc.call(group, ServeReadersRpc(self.node_id)),
            is_healthy=self._leader_balancer.is_healthy,
            on_leadership=self._on_group_leadership,
            move_leader=self.leader_moves.move,
            delete=lambda topic: self.metadata.submit_nowait(DeleteTopic(topic.name, topic.topic_id)),
            has_pending_dead_letters=lambda topic: self._dead_letter_probe.pending_in_queue(topic.topic_id),
            has_exited=lambda node: self.peers.has_exited(node),
            is_up=lambda node: self.peers.is_up(node),
            is_connected=lambda node: self.peers.is_connected(node),
            is_restoring=lambda: catalogue.is_restoring,
            dead_letter_router=CatalogueRouter(self.metadata),
            clock_status=self.clock.status,
            tap=self._settings.tap,
            objects=environment.objects,
        )

    # event handlers

    def _on_group_leadership(self, group: Group, leads: bool) -> None:
        self._reassigner.on_leadership(group, leads)
        self._leader_balancer.on_leadership(group, leads)
        self._announcements.on_leadership(group, leads)
        if not leads:
            return
        holds_redis_strings = bool(self.replicas.strings(group.group))
        if holds_redis_strings:
            self.broker.strings.reconcile(None)

    def _on_disk_sampled(self, now_ns: int, storage: Storage, hung: bool, backlogged: bool) -> None:
        self._disk_alarms.update(now_ns, storage, hung, backlogged)
        self._full_follower.update()
        self.metadata.copier.set_stalled(self.store.watchdog.is_stalled and bool(self.peers.nodes_known()))

    def _on_catalogue_leadership(self) -> None:
        replica = self.metadata.replica
        if replica.group is not None:
            self._reassigner.on_leadership(replica.group, replica.ready)
            self._leader_balancer.on_leadership(replica.group, replica.ready)
        self._serves_catalogue = self.metadata.leads_above_floor
        self._controller.on_leadership(self._serves_catalogue)
        self._exclusives.reconcile()
        self._ephemeral_subscriptions.on_leadership(self._serves_catalogue)
        self._feature_upgrader.reconcile()
        self._comparer.reconcile()

    def _notify_background_services(self, result: Result | None) -> None:
        """Tell the background services of a change. None stands for a snapshot, which may change anything."""
        self._ephemeral_subscriptions.reconcile()
        if result is None or isinstance(result.command, ChangeClusterSettings):
            # The peer links take the setting as the time by which it exceeds their default.
            self.peers.extend_silence(self.metadata.catalogue.settings.silence_ms - SILENCE_MS_DEFAULT)
        catalogue = self.metadata.catalogue
        self.peers.hosts.set_hosts(catalogue.hosts_by_node())
        if self._serves_catalogue != self.metadata.leads_above_floor:
            self._on_catalogue_leadership()
        if result is None or isinstance(result.value, ClusterNode):  # a node's record has changed
            refuse_old_peers(catalogue, self.peers)
            self._peer_addresses.reconcile(self.metadata.catalogue)
            self._leader_balancer.reconcile()
            self._controller.reconcile()
            self._exclusives.reconcile()
            self._feature_upgrader.reconcile()
            self._comparer.reconcile()
        elif isinstance(result.command, CreateTopic) and isinstance(result.value, Topic):
            self._exclusives.created(result.value.settings)
        elif isinstance(result.command, DeleteTopic) and isinstance(result.value, Topic):
            # Skip the queues that are tied to one node: clients may create and delete one for each request.
            if not pinned_node(result.value.settings):
                self._controller.reconcile()
        elif isinstance(result.command, ResizeTopic | ChangeClusterSettings | ActivateFeatures):
            self._controller.reconcile()  # the balance, replica count or move limits may have changed
            self._comparer.reconcile()
        elif isinstance(result.command, CompleteReassignment) and (
            result.command.group == METADATA_GROUP or not catalogue.assignments.moving
        ):
            # One move may make room for the next. Moves to a node that has just lost the catalogue cannot end
            # until the catalogue's own group has moved again.
            self._controller.reconcile()

    def _review_leaders(self, result: Result) -> None:
        """Tell the balancer of a change that may have moved a partition's best leader."""
        if isinstance(result.command, SetHomes):
            self._leader_balancer.review(group for group, _ in result.command.homes)
        elif isinstance(result.command, ChangeTopic) and isinstance(result.value, Topic):
            self._leader_balancer.review(result.value.groups)
        elif isinstance(result.command, AffectsSettings | ChangeClusterSettings):
            self._leader_balancer.reconcile()

    def _apply_catalogue_change(self, result: Result | None) -> None:
        """Tell the background services, the broker and the replicas of a change. None stands for a snapshot."""
        self._notify_background_services(result)
        if result is not None:
            self._review_leaders(result)
        self.broker.keys.reconcile(result)
        self.broker.strings.reconcile(result)
        if result is not None and isinstance(result.command, KeyCommand):
            return  # a change of a Redis key concerns nothing below
        if result is None or isinstance(result.command, EnableAuthentication):
            # Close the connections that must now log in, before `access.reconcile` cancels their consumers.
            # Clients reconnect after a closed connection, but do not restart a cancelled consumer.
            self.broker.auth.on_users_changed()
        if result is None or isinstance(result.command, Definition | AccountCommand):
            self.broker.access.reconcile()
        if result is None:
            self.replicas.apply_settings()
        elif isinstance(result.command, ChangeTopic) and isinstance(result.value, Topic):
            self.replicas.apply_settings(result.value.topic_id)
        elif isinstance(result.command, DeleteTopic) and isinstance(result.value, Topic):
            self._announcements.forget(result.value.groups)
            # Another node's temporary queue can exist before the catalogue has it, so a lookup asks that node.
            # Once the queue is deleted, its name is "settled", and lookups need not ask.
            self.broker.temporary.note_settled(result.value.name)
        # Some queues behave differently depending on whether their dead-letter target exists.
        if result is None:
            self.replicas.on_target_changed(None)
        elif isinstance(result.command, CreateTopic | DeleteTopic) and isinstance(result.value, Topic):
            self.replicas.on_target_changed(result.value.name)
        self.replicas.on_catalogue_change(result)
        # Check the logins after any change of an account, and after the catalogue's time was set back.
        if result is None or isinstance(result.command, AccountCommand | RewindTime):
            self.broker.auth.on_users_changed()
        if result is None or isinstance(result.command, ResizeTopic | DeleteTopic | SubscriptionCommand):
            self._attachments.reconcile()
            self.replicas.coordinators.on_partitions_added()
        elif isinstance(result.command, ActivateFeatures):
            self._attachments.reconcile()
        if result is None or isinstance(result.command, ChangeClusterSettings):
            for partition in self.replicas.all_partitions():
                partition.update_limits()

    def _on_tick(self) -> None:
        self.rewind_if_ahead()
        self.broker.pending_starts.check()
        self.broker.auth.close_expired()
        self.broker.issuers.refresh_due()

    def rewind_if_ahead(self) -> None:
        """Set back the time in the logs of the internal Raft groups led here, if a wrong clock has advanced it.

        A partition corrects its own time when it is next used.
        """
        metadata = self.metadata
        strings = self.replicas.string_replica
        if metadata.replica.ready and self.clock.status.must_rewind(
            metadata.catalogue.log_time_ms, self.clock.wall_ms()
        ):
            metadata.submit_nowait(RewindTime())
        self.replicas.coordinators.rewind_if_ahead()
        if strings is not None:
            strings.rewind_if_ahead()

    def _on_disk_alarm_changed(self) -> None:
        self._leader_balancer.on_disk_alarm(self._disk_alarms.is_low)

    def _on_assignment(self, group: int) -> None:
        self._reassigner.on_assignment(group)
        self._leader_balancer.reconcile()

    def _node_changed(self, node: int, up: bool) -> None:
        self.handover.node_changed(node)
        self._exclusives.reconcile()
        self._leader_balancer.reconcile()
        self._controller.reconcile()

    def _actor_failed(self, actor: Actor, error: Exception) -> None:
        """Take the replica whose actor raised out of service. The rest of the node keeps running."""
        # The actor is either a Raft group itself, or may belong to one, as a partition does.
        group = actor if isinstance(actor, Group) else getattr(actor, "group", None)
        if isinstance(group, Group):
            group.fence(f"{actor.name} failed: {error!r}")


def _name_of_cluster(initial: Mapping[int, Address]) -> str:
    """Derive the cluster name from the initial members, so that only nodes with the same list connect."""
    members = ",".join(f"{node}={host}:{port}" for node, (host, port) in sorted(initial.items()))
    return f"{_INITIAL_PREFIX}{sha256(members.encode()).hexdigest()[:16]}"
