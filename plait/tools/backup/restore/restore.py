"""Loads a backup into an empty cluster, or some of its queues and topics into a running one.

A restore never overwrites live data, and checks all that it can before its first write.

A *marker* is a restore marker.

An *entry* is one definition, such as a queue or a user. `target` describes the cluster as it was before this run,
and `existing` has its entries.

A *source id* records which saved queue or topic a loading one comes from.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from plait.tools.backup.archive.errors import abridged
from plait.tools.backup.directory.files import decode_entries
from plait.tools.backup.restore import related
from plait.tools.backup.restore.loader import Loader, advance
from plait.tools.backup.restore.markers import is_standby, put_marker
from plait.tools.backup.restore.record_limit import check_limits
from plait.tools.backup.restore.sources import Backup
from plait.wire.backup.entries import (
    AuthenticationEntry,
    Entry,
    ExchangeEntry,
    NamespaceEntry,
    PolicyEntry,
    QuotaEntry,
    SettingEntry,
    StringEntry,
    TopicEntry,
    UserEntry,
    encode_entry,
    topics_of,
)
from plait.wire.backup.operations import RANGES_MAX, Cluster, FindStrings, PutTopic, Target
from plait.wire.errors import AlreadyExists, BadRequest, InUse

DEFAULT_REPLICAS = "default_replicas"
"""The cluster setting that must be loaded before any queue or topic."""


class Restore:
    """One run of a restore. Its methods raise PlaitError. Until `has_written` is set, the cluster is unchanged."""

    def __init__(
        self, cluster: Cluster, target: Target, user: str, *, allow_anonymous: bool, pause_expiry: bool
    ) -> None:
        self.cluster = cluster
        self.target = target
        self.existing = decode_entries(target.entries)
        self.existing_topics = topics_of(self.existing)
        self._user = user
        self._allow_anonymous = allow_anonymous
        self.pauses_expiry = pause_expiry
        self.has_written = False
        self.resumed = False
        """Whether this run continues an interrupted one."""
        self.kept: list[str] = []
        """The cluster's own users and settings that took precedence over those in the backup."""
        self.warnings: list[str] = []
        self.paused: list[str] = []
        """The queues and topics whose expiry this run has left paused."""

    async def everything(self, backup: Backup) -> None:
        """Load a whole backup into an empty cluster, or resume that."""
        self.check_is_free(backup, backup.manifest.id)
        # This decides whether records in tiered storage can stay in the archive. It writes nothing.
        await backup.share_tiers(self.cluster)
        await self.check_settings(backup)
        if not self.target.markers:  # otherwise the run that wrote the marker has verified the backup
            await backup.verify()
        await self.load(backup)

    def check_is_free(self, backup: Backup, marker: str) -> None:
        """Check that the cluster is empty, or has the marker from an earlier run."""
        markers = self.target.markers
        if marker in markers:
            return
        if any(map(is_standby, markers)):
            raise InUse("the cluster is a standby; nothing was written: pass its archive's URL and --promote")
        if markers:
            raise InUse(
                f"the cluster holds an incomplete restore of backup {markers[0]}, and this is backup "
                f"{backup.manifest.id}; nothing was written: finish that restore, or start a new cluster"
            )
        contents = [entry.label for entry in self.existing if self._is_content(entry)]
        if contents:
            raise InUse(
                f"the cluster is not empty: it has {abridged(contents)}; nothing was written: "
                "restore into a new cluster, before clients connect to it, or choose queues with --only"
            )

    async def check_settings(self, backup: Backup) -> None:
        """Check that the nodes' logins and limits suit a whole backup."""
        # An AuthenticationEntry is present in the entries of a cluster that requires logins.
        loses_logins = AuthenticationEntry() in backup.definitions and AuthenticationEntry() not in self.existing
        # A marker is named after its backup's id. If this backup has one, an earlier run has passed this check.
        may_lose_logins = self._allow_anonymous or backup.manifest.id in self.target.markers
        if loses_logins and not may_lose_logins:
            raise BadRequest(
                "the backup is of a cluster that required logins, and this cluster does not; nothing was "
                "written: start it with --admin-password-file, or pass --allow-anonymous"
            )
        await check_limits(backup, self.target.limits)

    async def load(self, backup: Backup, misfits: Collection[str] = ()) -> None:
        """Load a whole backup, after the checks.

        `misfits` are the queues and topics that an earlier run loaded from another checkpoint, and that cannot be
        continued with this one. They are deleted and loaded again.
        """
        loader = Loader(self.cluster, backup, scope="cluster")
        marker = backup.manifest.id
        other_markers = [other for other in self.target.markers if other != marker]
        abandoned_restores = [other for other in other_markers if not is_standby(other)]
        entries = self.without_own(backup.definitions)
        self.resumed = marker in self.target.markers
        self.has_written = True

        if self.target.markers:
            # An earlier run has left queues and topics. Delete those that do not suit this backup before writing
            # its marker. If we wrote the marker first and crashed, the next run could keep the old partitions as
            # this backup's, because Plait 0.3 does not record which checkpoint a partition came from.
            # The misfits are about to be deleted, so any text will do as their source id.
            loading = await self._mark_as_loading(misfits, source=marker)
            await loader.drop_others(loading, misfits)
        await put_marker(self.cluster, marker)
        await loader.put_entries("definitions", [entry for entry in entries if not _could_throttle(entry)])
        await loader.put_strings()
        await loader.put_messages(loader.sections)
        await loader.put_entries("offsets", await backup.offsets())
        await loader.put_entries("settings", [entry for entry in entries if _could_throttle(entry)])
        self.paused = await loader.finish(self.pauses_expiry)
        markers_to_delete = [*other_markers, marker]
        await advance(self.cluster, "unmarked", markers_to_delete)

        self.warnings += backup.warnings(self.target.cluster_id, backup.topics)
        if abandoned_restores:
            self._warn_of_leftovers(backup)

    def without_own(self, entries: list[Entry]) -> list[Entry]:
        """Leave out the users and settings that the cluster has, and note in `kept` those that differ."""
        own = {entry.label: entry for entry in self.existing if isinstance(entry, UserEntry | SettingEntry)}
        self.kept = []
        others = []
        for entry in entries:
            if not isinstance(entry, UserEntry | SettingEntry) or entry.label not in own:
                others.append(entry)
            elif entry != own[entry.label]:
                self.kept.append(f"{entry.type} {entry.name}")
        return others

    async def only(self, backup: Backup, names: Mapping[str, str]) -> Mapping[str, str]:
        """Load some queues and topics. `names` maps their names in the backup to their new names.

        Return `names` without those that were skipped because the new name is in use.
        """
        names = await self.check_only(backup, names)
        loader = Loader(self.cluster, backup, scope="single", names=names)
        definitions = related.definitions_for(backup.definitions, self.existing, names)
        routing = related.routing_for(backup.definitions, self.existing, names)
        self.resumed = bool(loader.continued(self.target.loading))
        self.has_written = True

        await loader.put_entries("definitions", definitions)
        await loader.put_messages(loader.sections)
        for entry in await backup.offsets():
            try:
                await loader.put_entry(entry)
            except InUse:
                self.warnings.append(f"left out the offsets of group {entry.group!r}, which has active consumers")
        # Bindings come last, because a publish that an exchange routes to a loading queue would have to wait.
        await loader.put_entries("bindings", routing)
        self.paused = await loader.finish(self.pauses_expiry)

        self.warnings += backup.warnings(self.target.cluster_id, names)
        self._warn_of_missing(backup, names, definitions + routing)
        return names

    async def check_only(self, backup: Backup, names: Mapping[str, str]) -> Mapping[str, str]:
        """Check that queues and topics can be loaded. Return them, without those whose name is in use."""
        assert names
        if self.target.markers:
            raise InUse("the cluster is a standby, or its restore is incomplete; nothing was written")
        names = await self._without_live(backup, names)
        await backup.share_tiers(self.cluster)
        await check_limits(backup, self.target.limits, names)
        await backup.verify(names)
        return names

    async def _without_live(self, backup: Backup, names: Mapping[str, str]) -> Mapping[str, str]:
        """Leave out the names in use. The broker refuses them too, but only after others have been written."""
        # A name that an interrupted run was loading from this backup exists, but does not count as in use.
        continued = Loader(self.cluster, backup, scope="single", names=names).continued(self.target.loading)
        # Maps each new name that is in use to its description for the error.
        live = {
            new: repr(new) for old, new in names.items() if new in self.existing_topics and old not in continued
        }
        new_names = list(names.values())
        for start in range(0, len(new_names), RANGES_MAX):
            for name in await self.cluster.run(FindStrings(new_names[start : start + RANGES_MAX])):
                live[name] = f"the Redis string {name!r}"
        if live:
            cause = f"the cluster has {abridged(list(live.values()))}, and a restore never overwrites live data"
            if len(live) == len(names):
                raise AlreadyExists(
                    f"{cause}; nothing was written: restore one with --as, "
                    "or add a queue's messages to it with --into"
                )
            self.warnings.append(f"{cause}; only the others were restored")
        return {old: new for old, new in names.items() if new not in live}

    async def _mark_as_loading(self, names: Collection[str], source: str) -> dict[str, str]:
        """Mark finished queues and topics as loading again, because a restore may delete only loading ones.

        Return the source id of every loading queue and topic, by name.
        """
        loading = dict(self.target.loading)
        for name in sorted(names):
            if name not in loading and name in self.existing_topics:
                entry = encode_entry(self.existing_topics[name])
                await self.cluster.run(PutTopic(entry, source, deadline_ms=0, scope="cluster"))
                loading[name] = source
        return loading

    def _is_content(self, entry: Entry) -> bool:
        """Return whether an entry makes a cluster non-empty. Settings and the administrator do not."""
        if isinstance(entry, UserEntry):
            return entry.name not in ("admin", self._user)
        return isinstance(entry, TopicEntry | ExchangeEntry | NamespaceEntry | StringEntry | PolicyEntry)

    def _warn_of_missing(self, backup: Backup, names: Mapping[str, str], restored: list[Entry]) -> None:
        dead_letter_queues = {backup.topics[name].settings.get("dead_letter") for name in names}
        present = {*self.existing_topics, *names.values()}
        absent = sorted(name for name in backup.topics if name in dead_letter_queues and name not in present)
        if absent:
            self.warnings.append(
                f"dead letters go to {abridged(absent)}, which the cluster lacks; restore that too"
            )
        left_out = related.left_out(backup.definitions, self.existing + restored, names)
        if left_out:
            self.warnings.append(
                f"the namespace still lacks {abridged(left_out)}; import its definitions, if you need them"
            )

    def _warn_of_leftovers(self, backup: Backup) -> None:
        warning = (
            "the restore began with another checkpoint, whose accounts, routing, policies and Redis strings "
            "were not removed"
        )
        existing_labels = {
            entry.label for entry in self.existing if not isinstance(entry, TopicEntry | StringEntry)
        }
        extra = sorted(existing_labels - {entry.label for entry in backup.definitions})
        if extra:
            warning += f"; check {', '.join(extra)}"
        self.warnings.append(warning)


def _could_throttle(entry: Entry) -> bool:
    """Return whether an entry is a quota or a setting that could hinder the import, and so is written after it."""
    if isinstance(entry, SettingEntry):
        return entry.name != DEFAULT_REPLICAS
    return isinstance(entry, QuotaEntry)
