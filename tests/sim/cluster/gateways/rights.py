"""Rights and default namespaces that change on every node at once."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from cluster.auth.users import EVERYONE
from cluster.catalogue.group_owners import ALL_TOPICS, GroupClaim
from cluster.catalogue.owners import item_id
from cluster.model.definition_commands import ReplacePermissions, SetOwnedItems
from node.broker import Grant
from node.broker.auth.rights import decide
from plait.wire.errors import PlaitError
from tests.sim.cluster.gateways.workload import Client, Workload, outcome, surely

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

USER = "kim"
PAIR = ("left", "right")
HASH = "SCRAM-SHA-512$4096:c2FsdA==$c3RvcmVk:c2VydmVy"
GROUPS_MAX = 60
"""So that the patterns stay below their limit."""


class Rights(Workload):
    """Each confirmed grant and deny rule must hold on every node, also after restarts and snapshots."""

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self._attempts = 0
        self._reserved: list[str] = []
        self._denied: set[tuple[str, str]] = set()
        self._owners: set[str] = set()
        self._claims: set[GroupClaim] = set()

    @property
    def acknowledged(self) -> int:
        return len(self._reserved)

    async def run(self, client: Client) -> None:
        broker = client.broker
        while not self.healed.is_set():
            await outcome(broker.users.set_credential(USER, "SCRAM-SHA-512", HASH))
            await outcome(broker.permissions.set_default_namespace(USER, client.random.choice(("", "shop"))))
            self._attempts += 1
            group = f"g{self._attempts % GROUPS_MAX}"
            rights = client.random.choice(({"group": [group]}, {"acls": [f"group read {group}"]}))
            try:
                await broker.permissions.grant(USER, Grant("", (), (), (), **rights)).wait()
                self._reserved.append(group)
                principal = client.random.choice((EVERYONE, f"CN={group}"))
                await broker.permissions.change_acl(principal, "", f"deny topic read {group}", False).wait()
                self._denied.add((principal or USER, group))
                await self._replace_pair(client)
                self._claim_group(client)
                await self._check(client)
            except PlaitError:
                pass
            await client.think()

    async def _replace_pair(self, client: Client) -> None:
        """Give two users the same new right in one step, as a file with an owner does."""
        name = f"q{self._attempts % GROUPS_MAX}"
        for user in PAIR:
            await client.broker.users.set_credential(user, "SCRAM-SHA-512", HASH).wait()
        granted = {user: {"configure": "", "write": name, "read": ""} for user in PAIR}
        await client.broker.definitions.submit(ReplacePermissions("/", granted, [], 0))
        await client.broker.definitions.submit(SetOwnedItems(name, item_id([name]), 0))
        self._owners.add(name)

    def _claim_group(self, client: Client) -> None:
        """Let two users compete for the same groups through different nodes, as their first reads do."""
        group = f"owned{self._attempts // 4}"
        topic = client.random.choice((ALL_TOPICS, "orders", "events"))
        client.broker.access.claim(GroupClaim(group, topic, client.random.choice(PAIR)))

    def _check_claims(self, client: Client, earlier: set[GroupClaim]) -> None:
        """A run is shorter than the time after which unused claims are released."""
        table = client.broker.access.catalogue.definitions.group_owners
        if lost := sorted(earlier - set(table)):
            self.broken(f"{client.name} has lost the owners {lost}")
        if shared := [claim for claim in table if table.rival(claim)]:
            self.broken(f"{client.name} has given groups to two users: {shared}")
        self._claims.update(table)

    async def _check(self, client: Client) -> None:
        reserved, denied = sorted(set(self._reserved)), sorted(self._denied)
        owners = {(name, item_id([name])) for name in self._owners}
        claims = set(self._claims)
        credentials = await client.broker.users.credentials().wait()  # a read barrier
        self._check_claims(client, claims)
        tables = client.broker.access.catalogue.definitions
        if len({tables.users.permissions(user, "/") for user in PAIR}) > 1:
            self.broken(f"{client.name} has a part of one change of permissions")
        if not owners <= set(tables.owners.all()):
            self.broken(f"{client.name} has lost the items of an owner")
        if lost := [group for group in reserved if not client.broker.access.is_reserved("", group)]:
            self.broken(f"{client.name} lets everyone join the reserved groups {lost}")
        for user, topic in denied:
            if decide(client.broker.access.acls(user).get("", {}), "topic", "read", topic) is not False:
                self.broken(f"{client.name} has lost the rule that denies {topic} to {user}")
        if reserved and credentials.get(USER) != {"SCRAM-SHA-512": 4096}:
            self.broken(f"{client.name} has the credentials {credentials}")

    async def finish(self, client: Client) -> None:
        await surely(client, partial(self._check, client))
