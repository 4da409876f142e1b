"""Changes users and ACLs, and sends the users' requests. Each step returns what is compared."""

from __future__ import annotations

import hashlib
from itertools import count

from scramp import ScramClient

from gateways.kafka.acls import ANY, LITERAL, Acl
from gateways.kafka.errors import Code
from gateways.kafka.handlers import HANDLERS
from tests.differential.kafka_acl_probes import all_probes
from tests.differential.kafka_program import wait_for
from tests.integration.kafka.raw import RawClient

SALT = b"sixteen bytes .."
APIS = {api.name: api for api in HANDLERS}
EVERY_ACL = Acl(ANY, None, ANY, None, ANY, None, ANY)
REFUSALS = {code for code in Code if "AUTHORIZATION" in code.name}
LISTS = ("Metadata", "ListGroups", "ListTransactions", "OffsetFetch")
_CREATION = "resource_type resource_name resource_pattern_type principal operation host permission_type"
_FILTER = (
    "resource_type_filter resource_name_filter pattern_type_filter principal_filter "
    "operation host_filter permission_type"
)


def log_in(address, user, password):
    """Return a connection, or None if the broker refuses the login."""
    raw, scram = RawClient(address), ScramClient(["SCRAM-SHA-256"], user, password)
    raw.call(APIS["SaslHandshake"], 1, mechanism="SCRAM-SHA-256")
    for send, receive in (
        (scram.get_client_first, scram.set_server_first),
        (scram.get_client_final, scram.set_server_final),
    ):
        response = raw.call(APIS["SaslAuthenticate"], 2, auth_bytes=send().encode())
        if response.error_code:
            raw.close()
            return None
        receive(bytes(response.auth_bytes).decode())
    return raw


class AclProgram:
    def __init__(self, admin: RawClient, address: str, name: str) -> None:
        self._admin, self._address, self._name = admin, address, name
        self._connections, self._markers = {}, count()
        topic = {"name": name, "num_partitions": 1, "replication_factor": 1}
        self.probes = all_probes(name, self._call("CreateTopics", 7, topics=[topic]).topics[0].topic_id)
        self._wait_until_applied()
        for key_type in (0, 1):  # Kafka creates its internal topics on first use
            self._call("FindCoordinator", 3, key=name, key_type=key_type)
        wait_for(
            lambda: (
                not self._call("InitProducerId", 4, transactional_id=name, transaction_timeout_ms=9_000).error_code
            )
        )

    def close(self) -> None:
        for each in filter(None, self._connections.values()):
            each.close()
        self.delete([EVERY_ACL])
        self._call("DeleteTopics", 5, topic_names=[self._name], timeout_ms=9_000)

    def _call(self, api, version, /, **body):
        return self._admin.call(APIS[api], version, **body)

    def _wait_until_applied(self) -> None:
        """Kafka's broker applies changes in order, after its controller has responded."""
        marker = Acl(2, f"marker-{next(self._markers)}", LITERAL, "User:marker", 3)
        self._call("CreateAcls", 3, creations=[_row(_CREATION, marker)])
        wait_for(lambda: self.describe(marker))
        self._call("DeleteAcls", 3, filters=[_row(_FILTER, marker)])
        wait_for(lambda: not self.describe(marker))

    def create(self, acls):
        response = self._call("CreateAcls", 3, creations=[_row(_CREATION, each) for each in acls])
        self._wait_until_applied()
        return [each.error_code for each in response.results]

    def delete(self, filters):
        response = self._call("DeleteAcls", 3, filters=[_row(_FILTER, each) for each in filters])
        self._wait_until_applied()
        return [
            each.error_code or sorted(_acl(acl, acl) for acl in each.matching_acls)
            for each in response.filter_results
        ]

    def describe(self, wanted=EVERY_ACL):
        response = self._call("DescribeAcls", 3, **_row(_FILTER, wanted))
        # ACLs are a set: their order affects no decision.
        return response.error_code or sorted(_acl(each, acl) for each in response.resources for acl in each.acls)

    def set_password(self, user, password):
        """None deletes the credential. Also return which passwords log in afterwards."""
        change = {"name": user, "mechanism": 1}
        if password:
            salted = hashlib.pbkdf2_hmac("sha256", password.encode(), SALT, 4_096)
            change |= {"iterations": 4_096, "salt": SALT, "salted_password": salted}
        response = self._call(
            "AlterUserScramCredentials", 0, **{"upsertions" if password else "deletions": [change]}
        )
        self._wait_until_applied()
        logins = [log_in(self._address, user, each) for each in ("first", "second")]
        for each in filter(None, logins):
            if self._connections.setdefault(user, each) is not each:
                each.close()
        described = self._call("DescribeUserScramCredentials", 0, users=[{"name": user}])
        return response.results[0].error_code, described.results[0].error_code, list(map(bool, logins))

    def probe(self, user):
        """Return what each response refuses and reveals, on the user's oldest connection."""
        offsets = {
            "group_id": self._name,
            "topics": [{"name": self._name, "partitions": [{"committed_offset": 1}]}],
        }
        wait_for(lambda: not self._call("OffsetCommit", 9, **offsets).topics[0].partitions[0].error_code)
        raw = self._connections.get(user)
        return raw and [self._send(raw, each.api, each.version, each.body) for each in self.probes]

    def delete_topic(self, user):
        raw = self._connections.get(user)
        return raw and self._send(raw, "DeleteTopics", 5, {"topic_names": [self._name], "timeout_ms": 9_000})

    def _send(self, raw, api, version, body):
        response = raw.call(APIS[api], version, **body)
        assert response is not None, f"{self._address} closed the connection at {api}"
        # Only the authorizer's part is compared: the rest depends on earlier probes that only a grant allowed.
        return sorted(
            f"{path}={value}"
            for path, value in _values(response, APIS[api].response)
            if (path.endswith("error_code") and value in REFUSALS)
            or (path.endswith("authorized_operations") and value >= 0)
            or (api in LISTS and value == self._name)
        )


def _values(struct, fields, path=""):
    for field in fields:
        value = getattr(struct, field.name, None)
        if not field.fields:
            yield path + field.name, value
        elif field.array:
            for each in value or ():
                yield from _values(each, field.fields, f"{path}{field.name}.")


def _row(fields: str, acl: Acl):
    return dict(zip(fields.split(), acl, strict=True))


def _acl(resource, entry) -> Acl:
    return Acl(*(getattr(resource if at < 3 else entry, field) for at, field in enumerate(Acl._fields)))
