"""Where the console is served. The non-loopback cases call the routes directly, without a listener."""

import json
from random import Random
from types import SimpleNamespace

import pytest

from gateways.common.http.messages import HttpRequest
from gateways.common.http.policy import ConsolePolicy
from gateways.common.http.responses import Refusal
from node.monitoring.health import Health
from plait.config.settings import Settings
from server.console import http_routes
from tests.sim.disk import SimDisk
from tests.sim.environment import sim_environment


async def metrics(with_names):
    return b"plait_up 1\n"


def routes_for(nursery, login_required, **settings):
    settings = Settings(**settings)
    environment = sim_environment(nursery, 1, SimDisk(Random(1))).environment
    collector = SimpleNamespace(health=Health(), scrape=metrics)
    routes = http_routes(environment, settings, settings.http.partition(":")[0] or "127.0.0.1", False, collector)
    routes.broker = SimpleNamespace(auth=SimpleNamespace(required=login_required))
    return routes


async def get(routes, path):
    try:
        return await routes.respond(HttpRequest(b"GET", path, {b"host": b"127.0.0.1", b"accept": b"text/html"}))
    except Refusal as refusal:
        return refusal.response


@pytest.mark.parametrize("settings", [{"http": "0.0.0.0:4152", "insecure": True}, {"console": "off"}])
async def test_disabled_console_leaves_only_health_and_metrics(nursery, settings):
    routes = routes_for(nursery, False, **settings)
    assert routes.console_url("http", "0.0.0.0:4152") == ""
    for path in (b"/api/v1/session", b"/api/v1/queues", b"/static/index.html"):
        assert json.loads((await get(routes, path)).body)["code"] == "console_disabled"
    assert "--console" in json.loads((await get(routes, b"/")).body)["console"]
    assert [(await get(routes, path)).status for path in (b"/healthz", b"/metrics")] == [200, 200]


@pytest.mark.parametrize(("login_required", "mode"), [(True, "auto"), (False, "on")])
async def test_login_or_setting_enables_the_console_off_loopback(nursery, login_required, mode):
    routes = routes_for(nursery, login_required, http="0.0.0.0:4152", insecure=True, console=mode)
    assert routes.console_url("http", "0.0.0.0:4152") == "http://localhost:4152/"
    assert json.loads((await get(routes, b"/static/none.js")).body)["code"] == "not_found"


@pytest.mark.parametrize("mode", ["auto", "on"])
def test_passwords_need_tls_or_insecure_off_loopback(mode):
    assert "clear text" in ConsolePolicy(mode).why_disabled(login_required=True)


def test_any_host_name_is_accepted_only_off_loopback_with_a_login():
    headers = {b"host": b"plait.example:4152"}
    ConsolePolicy(passwords_allowed=True).check(headers, login_required=True)
    for policy, login_required in ((ConsolePolicy("on"), False), (ConsolePolicy(loopback=True), True)):
        with pytest.raises(Refusal, match="--http-hosts"):
            policy.check(headers, login_required)
