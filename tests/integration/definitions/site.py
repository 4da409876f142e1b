"""A broker with logins and every protocol, to which tests apply files."""

import json
from contextlib import contextmanager, redirect_stdout
from io import StringIO
from urllib.parse import quote

import redis

from plait.cli import app
from tests.integration.auth.identity import Provider, Site
from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.kafka.broker import running
from tests.integration.sqs.broker import SqsBroker

PASSWORD = "the first password"
USER = {"password_file": "user.txt"}
PROVIDER = Provider()


class ApplySite(Site, SqsBroker):
    def __init__(self, folder):
        super().__init__(folder, *password_flags(folder))
        self.files = folder / "files"
        self.files.mkdir()
        (self.files / USER["password_file"]).write_text(PASSWORD)

    def url(self, user=ADMIN["user"], password=ADMIN["password"]):
        return f"plait://{user}:{quote(password)}@{self.ready['native']}"

    def apply(self, content, *flags, server=None):
        """Return the report. `content` is text or a map."""
        file = self.files / "definitions.yaml"
        file.write_text(content if isinstance(content, str) else json.dumps(content))
        with redirect_stdout(StringIO()) as output:
            app.run(["apply", str(file), *flags, "--json", "--server", server or self.url()])
        return json.loads(output.getvalue())

    def put(self, content, *flags):
        """Apply a file that must be accepted, and return its warnings."""
        report = self.apply(content, *flags)
        assert not report["refused"], report
        return as_text(report["warnings"])

    def risks(self, content, *flags, server=None):
        report = self.apply(content, "--prune", *flags, server=server)
        assert not report["errors"], report
        return as_text(report["risks"])

    def accepts(self, user, password):
        try:
            self.redis(username=user, password=password).close()
        except redis.AuthenticationError:
            return False
        return True

    def user_of(self, token):
        status, session = self.api("http", "GET", "/api/v1/session", token=token)
        return session.get("user") if status == 200 else None


def as_text(notes):
    return "\n".join(f"{'/'.join(note['place'])} {note['message']}" for note in notes)


def issuer(audience, mappings, **fields):
    return {"url": PROVIDER.url, "audience": audience, "keys": PROVIDER.keys, "users": mappings, **fields}


@contextmanager
def running_site(folder):
    site = ApplySite(folder)
    with running(site), site.native(**ADMIN) as site.admin:
        yield site
