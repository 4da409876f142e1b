"""The JSON and Query protocols on a real broker."""

import pytest
from botocore.exceptions import ClientError


def test_unsupported_action_is_refused(sns):
    with pytest.raises(ClientError, match=r"InvalidAction.*ListPlatformApplications"):
        sns.list_platform_applications()
