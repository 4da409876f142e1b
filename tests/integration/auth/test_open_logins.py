"""What an open login knows: its token's holder, and whether a planned change would lock its client out."""

from msgspec.structs import replace

from cluster.auth.tokens import signing_keys
from cluster.catalogue.machine import Catalogue
from cluster.model.account_commands import ChangePassword, DeleteAccount, DeleteIssuer, PutIssuer, RotatePassword
from plait.client.users import hash_for_user
from tests.integration.auth.identity import AUDIENCE, Provider
from tests.integration.virtual_logins import secured

PROVIDER = Provider()


def survives(site, login, command):
    planned = Catalogue()
    planned.restore(site.broker.access.catalogue.snapshot())
    planned.accounts.apply(command)
    return login.survives(planned.accounts)


@secured
async def test_token_login_names_its_holder_and_foresees_changes(site):
    await site.admin.create_user("shop", None)
    users = {"1": "shop", "2": "shop"}
    await site.admin.add_issuer("main", url=PROVIDER.url, audience=AUDIENCE, keys=PROVIDER.key_set, users=users)
    login = site.broker.auth.new_login("", lambda reason: None)
    for subject, claim, name in (("1", "preferred_username", "ann"), ("2", "email", "bob@example.com")):
        await login.check_token(PROVIDER.token(subject, exp=1e11, **{claim: name}))
        who = login.principal
        assert (who.user, who.issuer, who.subject, who.subject_name) == ("shop", "main", subject, name)

    def changed(**fields):
        return PutIssuer(replace(site.broker.auth.accounts.issuers.by_name["main"], **fields).to_fields(), 0)

    assert survives(site, login, changed(users=[("2", "shop")]))
    for command in (
        changed(users=[("2", "admin")]),
        changed(audience="other"),
        changed(keys=signing_keys(Provider().key_set.encode())),
        DeleteIssuer("main", 0),
        DeleteAccount("shop", 0),
    ):
        assert not survives(site, login, command)


@secured
async def test_password_login_foresees_changes(site):
    await site.admin.create_user("shop", "old")
    auth = site.broker.auth
    login = auth.new_login("", lambda reason: None)
    await login.check_password("shop", "old")
    old = await hash_for_user(site.admin._connection, "shop", "old")
    new = await hash_for_user(site.admin._connection, "shop", "new")
    assert [auth.accounts.has_password("shop", pair) for pair in (old, new)] == [True, False]
    assert survives(site, login, ChangePassword("shop", old, 0))
    assert survives(site, login, RotatePassword("shop", new, 60_000, auth.clock.wall_ms()))
    assert not survives(site, login, ChangePassword("shop", new, 0))
