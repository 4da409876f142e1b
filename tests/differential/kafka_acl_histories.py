"""Seeded histories of changes to users and ACLs. A step is a method of `AclProgram` with its arguments."""

from __future__ import annotations

from random import Random

from gateways.kafka.acls import ALLOW, ANY, DENY, LITERAL, MATCH, OPERATIONS, PREFIXED, RESOURCES, Acl

CHANGES = 6
USUAL_OPERATIONS = {
    "topic": "all all read read write write create delete alter describe describe_configs alter_configs",
    "group": "all read read delete describe describe_configs alter_configs",
    "transactional_id": "all write describe",
    "cluster": "all create alter describe describe_configs alter_configs idempotent_write",
    "delegation_token": "describe",
    "user": "create_tokens describe_tokens",
}


class AclHistory:
    def __init__(self, seed: int, name: str) -> None:
        self._random, self.name = Random(seed), name
        self.users = [f"{name}-app", f"{name}-other"]
        self._created: list[Acl] = []

    def steps(self) -> list[tuple]:
        random = self._random
        steps = [self._create(), *(("set_password", user, "first") for user in self.users)]
        random.shuffle(steps)  # an ACL may come before its user
        for make in random.choices(
            (self._create, self._delete, self._describe, self._password), (6, 2, 1, 1), k=CHANGES
        ):
            steps += [make()] * random.choice((1, 1, 1, 2))
            steps.append(("probe", self.users[random.random() < 0.15]))
        return [*steps, ("delete_topic", self.users[0])]

    def _acl(self) -> Acl:
        random, name = self._random, self.name
        (resource,) = random.choices(list(USUAL_OPERATIONS), (12, 8, 4, 4, 0.3, 0.3))
        operation = random.choice(
            list(OPERATIONS) if random.random() < 0.1 else USUAL_OPERATIONS[resource].split()
        )
        matching = [(name, LITERAL), (name, PREFIXED), (name[:3], PREFIXED), ("*", LITERAL)]
        others = [("*", PREFIXED), (f"{name}*", LITERAL), ("re:.*", LITERAL), ("a [b] \u00e9?", PREFIXED)]
        pattern = ("kafka-cluster", LITERAL) if resource == "cluster" else random.choice(matching * 6 + others)
        (user,) = random.choices([*self.users, "*", "CN=svc,OU=x y,O=z"], (12, 2, 4, 1))
        permission = DENY if random.random() < 0.2 else ALLOW
        return Acl(RESOURCES[resource], *pattern, f"User:{user}", OPERATIONS[operation], "*", permission)

    def _create(self) -> tuple:
        self._created += (acls := [self._acl() for _ in range(self._random.randint(1, 6))])
        return "create", acls

    def _filter(self) -> Acl:
        random, kept = self._random, self._random.choice((1, 0.7, 0.4))
        anything = Acl(ANY, None, random.choice((ANY, MATCH)), None, ANY, None, ANY)
        return Acl(
            *(pair[random.random() > kept] for pair in zip(random.choice(self._created), anything, strict=True))
        )

    def _delete(self) -> tuple:
        return "delete", [self._filter() for _ in range(self._random.randint(1, 2))]

    def _describe(self) -> tuple:
        return "describe", self._filter()

    def _password(self) -> tuple:
        return "set_password", self._random.choice(self.users), self._random.choice(("first", "second", None))
