"""Loads a backup into an empty cluster, or some of its queues and topics into a running one."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from difflib import get_close_matches
from fnmatch import fnmatchcase

from plait.archive.errors import abridged
from plait.backup_directory.files import Entry, decode_entries
from plait.backup_directory.parts import topics_of
from plait.backup_protocol.operations import RANGES_MAX, Cluster, FindStrings, Target
from plait.restore.loader import Loader, advance, put_marker
from plait.restore.record_limit import check_limits
from plait.restore.sources import Backup
from plait.wire.errors import AlreadyExists, BadRequest, InUse, NotFound

STANDBY, PROMOTING = 0, 0xFFFFFFFF
"""In a marker's backup id, these take the place of the checkpoint's number."""


class Restore:
    """Its methods raise PlaitError. Until `has_written` is set, the cluster is unchanged."""

    def __init__(
        self, cluster: Cluster, target: Target, user: str, *, allow_anonymous: bool, pause_expiry: bool
    ) -> None:
        self.cluster = cluster
        self.target = target
        self.existing = decode_entries(target.entries)
        self._user = user
        self._allow_anonymous = allow_anonymous
        self._pause_expiry = pause_expiry
        self.has_written = self.resumed = False
        self.kept: list[str] = []
        """The cluster's own users and settings that took precedence over those in the backup."""
        self.warnings: list[str] = []
        self.paused: list[str] = []

    async def check(self, backup: Backup, marker: str) -> None:
        """Check that the cluster can take the backup, and is empty or has the marker of an earlier run."""
        markers = self.target.markers
        if markers and marker not in markers:
            if int(markers[0][8:], 16) in (STANDBY, PROMOTING):
                raise InUse("the cluster is a standby; nothing was written: pass its archive's URL and --promote")
            raise InUse(
                f"the cluster holds an incomplete restore of backup {markers[0]}, and this is backup "
                f"{backup.manifest.id}; nothing was written: finish that restore, or start a new cluster"
            )
        found = [f"{each['type']} {each['name']!r}" for each in self.existing if _is_content(each, self._user)]
        if found and not markers:
            raise InUse(
                f"the cluster is not empty: it has {abridged(found)}; nothing was written: "
                "restore into a new cluster, before clients connect to it, or choose queues with --only"
            )
        is_allowed = (
            self._allow_anonymous or backup.manifest.id in markers or {"type": "authentication"} in self.existing
        )
        if backup.manifest.counts.get("authentication") and not is_allowed:
            raise BadRequest(
                "the backup is of a cluster that required logins, and this cluster does not; nothing was "
                "written: start it with --admin-password-file, or pass --allow-anonymous"
            )
        await backup.share_tiers(self.cluster)
        await check_limits(backup, self.target.limits)

    async def everything(self, backup: Backup) -> None:
        await self.check(backup, backup.manifest.id)
        if not self.target.markers:
            await backup.verify()
        await self.load(backup)

    async def load(self, backup: Backup) -> None:
        """Load a whole backup, after `check`."""
        loader, marker = Loader(self.cluster, backup, "cluster"), backup.manifest.id
        entries = self.without_own(backup.definitions)
        self.has_written, self.resumed = True, marker in self.target.markers
        await put_marker(self.cluster, marker)
        await loader.drop_others(self.target.loading)
        await loader.put_entries("definitions", [each for each in entries if not _is_late(each)])
        await loader.put_strings()
        await loader.put_messages(loader.sections)
        await loader.put_entries("offsets", await backup.offsets())
        await loader.put_entries("settings", list(filter(_is_late, entries)))
        self.paused = await loader.finish(self._pause_expiry)
        self.warnings += backup.warnings(self.target.cluster_id, backup.topics)
        await advance(
            self.cluster, "unmarked", [*(each for each in self.target.markers if each != marker), marker]
        )

    def without_own(self, entries: list[Entry]) -> list[Entry]:
        own = {(each["type"], each["name"]): each for each in self.existing if each["type"] in ("user", "setting")}
        self.kept = [f"{e['type']} {e['name']}" for e in entries if own.get((e["type"], e.get("name")), e) != e]
        return [each for each in entries if (each["type"], each.get("name")) not in own]

    async def only(self, backup: Backup, names: Mapping[str, str]) -> Mapping[str, str]:
        """Load queues and topics under the names given. Return them, without those whose name is in use."""
        if self.target.markers:
            raise InUse("the cluster is a standby, or its restore is incomplete; nothing was written")
        names = await self._without_live(backup, names)
        loader, loading = Loader(self.cluster, backup, "single", names), self.target.loading
        await backup.share_tiers(self.cluster)
        await check_limits(backup, self.target.limits, names)
        await backup.verify(names)
        before, after = _related(backup.definitions, self.existing, names)
        self.has_written, self.resumed = True, not loading.keys().isdisjoint(names.values())
        await loader.put_entries("definitions", before)
        await loader.put_messages(loader.sections)
        for entry in await backup.offsets():
            try:
                await loader.put_entry(entry)
            except InUse:
                self.warnings.append(
                    f"left out the offsets of group {entry['group']!r}, which has active consumers"
                )
        await loader.put_entries("bindings", after)  # last, or publishes to their exchanges would have to wait
        self.paused = await loader.finish(self._pause_expiry)
        self.warnings += backup.warnings(self.target.cluster_id, names)
        targets = {backup.topics[name]["settings"].get("dead_letter") for name in names} & backup.topics.keys()
        if absent := sorted(targets - topics_of(self.existing).keys() - set(names.values())):
            self.warnings.append(
                f"dead letters go to {abridged(absent)}, which the cluster lacks; restore that too"
            )
        if left_out := _left_out(backup.definitions, self.existing + before + after, names):
            self.warnings.append(
                f"the namespace still lacks {abridged(left_out)}; import its definitions, if you need them"
            )
        return names

    async def _without_live(self, backup: Backup, names: Mapping[str, str]) -> Mapping[str, str]:
        """Leave out the names in use. The broker refuses them too, but only after others have been written."""
        taken, source_of = topics_of(self.existing), Loader(self.cluster, backup, "single", names).source_of
        live = {
            new: repr(new)
            for old, new in names.items()
            if new in taken and self.target.loading.get(new) != source_of(old)
        }
        new_names = list(names.values())
        for start in range(0, len(new_names), RANGES_MAX):
            strings = await self.cluster.run(FindStrings(new_names[start : start + RANGES_MAX]))
            live |= {each: f"the Redis string {each!r}" for each in strings}
        if live:
            cause = f"the cluster has {abridged(list(live.values()))}, and a restore never overwrites live data"
            if len(live) == len(names):
                raise AlreadyExists(f"{cause}; nothing was written: restore one under a new name with --as")
            self.warnings.append(f"{cause}; only the others were restored")
        return {old: new for old, new in names.items() if new not in live}


def spellings(name: str, definitions: Iterable[Entry]) -> list[str]:
    """Return what a name may mean, with the longest virtual host first and the name itself last.

    A virtual host's name can stand for its namespace, which nobody can look up once it is deleted.
    """
    namespaces = (each for each in definitions if each["type"] == "namespace" and each["name"])
    hosts = {each.get("fields", {}).get("given_name", each["host"]): each["name"] for each in namespaces}
    fitting = sorted((each for each in hosts if name.startswith(f"{each}.")), key=len, reverse=True)
    return [*(hosts[each] + name[len(each) :] for each in fitting), name]


def select(
    backup: Backup, patterns: Sequence[str], new_name: str | None, existing: Sequence[Entry] = ()
) -> dict[str, str]:
    """Map each queue and topic that is named, or matches a pattern, to its new name."""
    new_names = spellings(new_name, [*backup.definitions, *existing]) if new_name else []
    names: dict[str, str] = {}
    for pattern in patterns:
        meanings = [pattern, *spellings(pattern, backup.definitions)]
        found = [each for each in meanings if each in backup.topics][:1]
        found = found or [name for name in backup.topics if any(fnmatchcase(name, each) for each in meanings)]
        if not found:
            similar = "".join(
                f" (did you mean {each!r}?)" for each in get_close_matches(pattern, backup.topics, 1, 0.5)
            )
            raise NotFound(
                f"the backup of cluster {backup.manifest.cluster_id} at {backup.manifest.started} has no queue or "
                f"topic {pattern!r}{similar}; nothing was written. `plait backup --list` shows other times and "
                "clusters. If it is a Redis string, only a whole restore brings it back"
            )
        for name in found:
            beside = (each for each in new_names if each.partition(".")[0] == name.partition(".")[0])
            names[name] = [*beside, *new_names, name][0]
    if new_name and len(names) > 1:
        raise BadRequest(f"--as renames one queue or topic, and --only selects {abridged(list(names))}")
    return names


def _hosts_of(entries: list[Entry], names: Mapping[str, str]) -> set[str]:
    """Return the virtual hosts of the queues and topics that keep their names."""
    prefixes = {old.partition(".")[0] for old, new in names.items() if old == new and "." in old}
    return {each["host"] for each in entries if each["type"] == "namespace" and each["name"] in prefixes}


def _related(
    entries: list[Entry], existing: list[Entry], names: Mapping[str, str]
) -> tuple[list[Entry], list[Entry]]:
    """Return the entries to restore before and after the messages of some queues and topics.

    One that keeps its name gets its bindings back, and its namespace if that was deleted. A renamed copy must not
    receive the original's traffic.
    """
    same = {old for old, new in names.items() if old == new}
    usable = [each for each in existing if each.get("fields", {}).get("state") != "deleted"]
    present = {(each["type"], each.get("host"), each.get("name")) for each in usable} | {("user", None, "*")}
    missing = [each for each in entries if (each["type"], each.get("host"), each.get("name")) not in present]
    hosts = _hosts_of(missing, names)
    bindings = [
        each
        for each in entries
        if each["type"] == "binding"
        and (each["destination"] in same if each["to"] == "queue" else each["host"] in hosts)
    ]
    sources = {(each["host"], each["source"]) for each in bindings}
    host_of = {each["name"]: each["host"] for each in entries if each["type"] == "namespace"}
    for each in (each for each in entries if each["type"] == "queue" and each["name"] in same):
        sources.add(
            (host_of.get(each["name"].partition(".")[0], "/"), each["settings"].get("dead_letter_exchange"))
        )
    exchanges = [
        e for e in missing if e["type"] == "exchange" and (e["host"] in hosts or (e["host"], e["name"]) in sources)
    ]

    def is_early(entry: Entry) -> bool:
        if entry["type"] in ("queue", "topic", "subscription"):
            return entry.get("topic", entry["name"]) in names
        has_user = entry["type"] == "permission" and ("user", None, entry["user"]) in present
        return (has_user or entry["type"] in ("namespace", "policy")) and entry["host"] in hosts

    return list(filter(is_early, entries)), exchanges + bindings


def _left_out(entries: list[Entry], present: list[Entry], names: Mapping[str, str]) -> list[str]:
    """Describe the routing and policies that the namespaces of the restored queues had, and now lack."""
    hosts = _hosts_of(entries, names)

    def described(entries: list[Entry]) -> set[str]:
        return {
            f"the binding from {each['source']!r} to {each['destination']!r}"
            if each["type"] == "binding"
            else f"the {each['type']} {each['name']!r}"
            for each in entries
            if each["type"] in ("binding", "exchange", "policy") and each["host"] in hosts
        }

    return sorted(described(entries) - described(present))


def _is_content(entry: Entry, user: str) -> bool:
    """Return whether an entry makes a cluster non-empty. Settings and the administrator do not."""
    if entry["type"] == "user":
        return entry["name"] not in ("admin", user)
    return entry["type"] in ("queue", "topic", "exchange", "namespace", "string", "policy")


def _is_late(entry: Entry) -> bool:
    """Return whether an entry could throttle the import of messages."""
    return bool(entry["type"] == "quota" or (entry["type"] == "setting" and entry["name"] != "default_replicas"))
