"""As in RabbitMQ, the user `guest` logs in only from loopback."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import plait
from cluster.auth.principal import is_remote_guest
from tests.integration.auth.remote_guest import REMOTE
from tests.integration.virtual_logins import PASSWORD, secured


@pytest.mark.parametrize("source", ["127.0.0.1", "127.8.0.2", "::1", "::ffff:127.0.0.1"])
def test_every_loopback_address_is_local(source):
    assert not is_remote_guest("guest", source)


@pytest.mark.parametrize("source", ["10.0.0.1", "::ffff:10.0.0.1", "fe80::1%eth0", "localhost", ""])
def test_any_other_source_is_remote_for_guest_alone(source):
    assert is_remote_guest("guest", source)
    assert not is_remote_guest("guests", source)


@secured
async def test_a_password_or_certificate_of_guest_works_only_from_loopback(site):
    await site.admin.create_user("guest", PASSWORD)
    for log_in in (
        lambda login: login.check_password("guest", PASSWORD),
        lambda login: login.check_certificate(("guest",)),
    ):
        await log_in(local := site.broker.auth.new_login("::1", pytest.fail))
        assert local.principal.user == "guest"
        with pytest.raises(plait.AuthenticationFailed, match="only connect from loopback"):
            await log_in(remote := site.broker.auth.new_login(REMOTE, pytest.fail))
        assert remote.principal.user == ""


@pytest.mark.verify
def test_every_protocol_refuses_a_remote_guest(tmp_path):
    has_tools = shutil.which("unshare") and shutil.which("ip")
    if not has_tools or subprocess.run(["unshare", "-rn", "true"], capture_output=True).returncode:
        pytest.skip("needs a network namespace")
    script = f'ip link set lo up && ip address add {REMOTE}/32 dev lo && exec "$@"'
    program = [sys.executable, "-m", "tests.integration.auth.remote_guest", str(tmp_path)]
    command = ["unshare", "-rn", "sh", "-c", script, "sh", *program]
    done = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    outcomes = json.loads(done.stdout)
    assert set(outcomes["127.0.0.1"].values()) == {True}, outcomes
    assert set(outcomes[REMOTE].values()) == {False}, outcomes
