"""Passwords and a CLI runner for brokers that require logins."""

from plait.broker_process import environment
from tests.integration.cli.command_line import run_cli

SECRET = "s3cr3t"
"""Part of every password in this file."""
ADMIN = {"user": "admin", "password": f"{SECRET}-admin"}
CLUSTER_SECRET = ("--cluster-secret", "shared by the nodes of a test")
"""The flags without which several nodes cannot require logins."""


def password_flags(folder, password=ADMIN["password"]):
    (folder / "password").write_text(f"{password}\n")
    return ["--admin-password-file", str(folder / "password")]


def assert_no_secret(text):
    assert SECRET not in text
    assert "SCRAM-SHA-256$" not in text


def cli(broker, *arguments, stdin="", **variables):
    variables = {"PLAIT_SERVER": broker.address, "PLAIT_USER": "admin", **variables}
    env = environment({"PLAIT_PASSWORD": ADMIN["password"], **variables})
    done = run_cli(arguments, stdin=stdin.encode(), env=env, cwd=None, timeout_s=30)
    output = (done.stdout + done.stderr).decode()
    assert_no_secret(output)
    return done.returncode, output
