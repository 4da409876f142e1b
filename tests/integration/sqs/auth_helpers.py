"""What test_auth.py shares with other tests."""

import os
from contextlib import closing

from botocore.exceptions import ClientError


def new_user(admin, **rights):
    """Create a user with `rights`, and return its access key."""
    name = f"user-{os.urandom(4).hex()}"
    admin.create_user(name, "password")
    if rights:
        admin.grant(name, **rights)
    return admin.create_access_key(user=name)


def client_of(node, key, service="sqs", **options):
    return closing(node.client(service, aws_access_key_id=key.key_id, aws_secret_access_key=key.secret, **options))


def code_of(call, **parameters):
    try:
        call(**parameters)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return None
