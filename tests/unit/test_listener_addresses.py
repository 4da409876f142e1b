"""Addresses that two of a node's own listeners would share."""

import pytest

from plait.config.settings import Settings, SettingsError
from server.startup.plan import plan_startup


def test_a_clash_with_the_default_http_port_names_both_flags():
    with pytest.raises(SettingsError, match=r"--sqs and --http both use 127\.0\.0\.1:29855"):
        plan_startup(Settings(native="127.0.0.1:29853", sqs="127.0.0.1:29855"))
