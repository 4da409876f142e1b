"""Sends every request type of the native protocol as users with each right, and checks which are refused."""

from __future__ import annotations

from contextlib import suppress

import trio

from cluster.auth.principal import Principal
from cluster.auth.producer_ids import bind_producer_id
from plait.wire.native.frames import encode_frame, encode_plain
from plait.wire.native.parser import REQUESTS
from plait.wire.native.requests.definitions import PreviewRequest
from tests.integration.virtual_logins import secured
from tests.unit.gateways.native.scripted import Talk

RIGHTS = ("read", "write", "configure")
ALLOWED_BY = {
    ("read",): "FETCH FETCH_MATCHING COMMIT COMMITTED CONSUME RECEIVE CANCEL_RECEIVE SETTLE_RECEIVED PEEK PENDING "
    "TRACE PURGE REDRIVES SUBSCRIBE SEEK POSITION JOIN HEARTBEAT LEAVE MEMBER_COMMIT DESCRIBE_GROUP BINDINGS "
    "DELETE_GROUP NOTE_DECLARATION JOB JOBS CHANGE_JOB",
    (
        "write",
    ): "PUBLISH BEGIN_TRANSACTION JOIN_TRANSACTION END_TRANSACTION DESCRIBE_TRANSACTION PUBLISH_TO_EXCHANGE",
    ("configure",): "CREATE DELETE RESIZE CHANGE CHANGE_IF UNSUBSCRIBE CHANGE_SUBSCRIPTION DECLARE_EXCHANGE "
    "DELETE_EXCHANGE",
    ("read", "write"): "PRODUCER",
    RIGHTS: "DESCRIBE DESCRIBE_AVAILABLE DIAGNOSE SUBSCRIPTIONS SUBSCRIPTIONS_AVAILABLE LOCATE DESCRIBE_EXCHANGE "
    "POLICIES LAG",
    ("all",): "REDRIVE TAKE_IN_TRANSACTION COMMIT_IN_TRANSACTION BIND UNBIND",
    ("admin",): "STATUS NODE SETTINGS CHANGE_SETTINGS CREATE_USER LIST_USERS SET_PASSWORD DELETE_USER "
    "SET_POLICY DELETE_POLICY SET_QUOTA IMPORT_DEFINITIONS FORCE_DELETE_NAMESPACE "
    "PASSWORD_SALT ROTATE_PASSWORD DISCONNECT_USER PUT_ISSUER LIST_ISSUERS DELETE_ISSUER "
    "MIRROR COMPARE COMPARISON "
    "BACKUP APPLY_DEFINITIONS EXPORT_DEFINITIONS "
    "PUT_USER SET_ADMINISTRATOR GRANT REVOKE CREATE_NAMESPACE NAMESPACES DELETE_NAMESPACE "
    "CHANGE_RIGHTS SET_DEFAULT_NAMESPACE CREATE_ACCESS_KEY LIST_ACCESS_KEYS DELETE_ACCESS_KEY",
}
"""Request types by the users who may send them. The users "all" and "admin" also have the single rights."""
PREVIEWED = {"CHANGE", "CHANGE_SETTINGS", "DELETE_NAMESPACE", "SET_POLICY", "DELETE_POLICY"}
FILTERED = {"LIST", "GROUPS", "EXCHANGES", "TRANSACTIONS", "QUOTAS", "OVERVIEW", "CONSUMERS"}
NO_RESOURCE = {
    "HELLO",
    "AUTHENTICATE",
    "RENEW_TOKEN",
    "PING",
    "SETTLE",
    "SETTLE_JOBS",
    "FLOW",
    "CHANGE_PREFETCH",
    "CANCEL",
    "CLAIM",
    "END_POLL",
    "NAME_CLIENT",
    "KEEP_LEASES",
    "ADOPT_LEASES",
}
"""These concern only the connection, or a consumer that CONSUME has attached."""
SAMPLES = (
    "x",
    1,
    False,
    ["x"],
    {"x": [0]},
    [],
    {},
    "queue",
    "ack",
    "end",
    "active",
    "",
    "offset",
    "ready",
    "cancel",
    b"",
)


def sample(check):
    for value in SAMPLES:
        with suppress(ValueError):
            check(value)
            return value
    raise AssertionError("add a valid value to SAMPLES")


async def respond(site, user, layout, is_preview=False):
    talk = Talk(site.broker, hello=False)
    talk.session.login.principal = Principal(user)
    talk.session.establish("")
    fields = {name: sample(check) for name, check in layout.checks}
    if "producer_id" in fields:
        fields["producer_id"] = bind_producer_id(1, user)
    head = [layout.kind.KIND, *fields.values()]
    if layout.word == "CONSUME":
        head[-1] = {}
    if layout.word == "FETCH_MATCHING":
        head[-1] = {"headers": [["a", b"x"]]}
    if layout.word == "CREATE":
        head[-2:] = "new", {}
    frame = encode_frame([PreviewRequest.KIND, 1], [encode_plain(head)]) if is_preview else encode_frame(head, [])
    talk.session.receive(b"".join(frame))
    while not (responses := talk.heard()):  # noqa: ASYNC110 - in virtual time
        await trio.sleep(0.01)
    talk.session.close()
    assert not talk.defects
    return responses[0]


@secured
async def test_every_request_type_is_guarded(site):
    allowed = {word: users for users, words in ALLOWED_BY.items() for word in words.split()}
    layouts = {layout.word: layout for layout in REQUESTS.values()}
    assert layouts.keys() == allowed.keys() | FILTERED | NO_RESOURCE | {"PREVIEW"}, (
        "classify each new request type here"
    )
    everything = dict.fromkeys(RIGHTS, "*")
    await site.user("all", group="*", **everything)  # all requests name the same group
    await site.user("tenant", "shop", **everything)
    await site.user("none")
    for right in RIGHTS:
        await site.user(right, group="*", **{right: "*"})
    await site.admin.queue("secret")
    for word, users in allowed.items():
        for user in ("", "none", "tenant", *RIGHTS, "all"):
            response = await respond(site, user, layouts[word])
            is_allowed = user in users or (user == "all" and "admin" not in users)
            is_allowed |= (word, user) == ("PRODUCER", "tenant")
            assert (getattr(response, "code", "") != "permission_denied") == is_allowed, (word, user, response)
            if word in PREVIEWED:
                response = await respond(site, user, layouts[word], is_preview=True)
                assert (getattr(response, "code", "") != "permission_denied") == is_allowed, (word, user, response)
    for word in FILTERED:
        assert (await respond(site, "", layouts[word])).code == "permission_denied"
        assert "secret" not in repr(await respond(site, "tenant", layouts[word]))
