"""Replaces the conftest.py of moto's tests, which expect STS and a server that resets itself before each test."""

from __future__ import annotations

import boto3
import pytest
from botocore.awsrequest import AWSResponse
from botocore.handlers import BUILTIN_HANDLERS

ACCOUNT = "123456789012"


def _caller_identity(**_):
    """Answers in the client, because tests ask STS for the account in order to build ARNs."""
    return AWSResponse("", 200, {}, None), {"Account": ACCOUNT}


BUILTIN_HANDLERS.append(("before-call.sts.GetCallerIdentity", _caller_identity))


@pytest.fixture
def account_id():
    return ACCOUNT


@pytest.fixture(scope="session")
def _clients():
    session = boto3.Session()
    return session.client("sqs"), session.client("sns")


@pytest.fixture(autouse=True)
def _empty_broker(_clients, request):
    sqs, sns = _clients
    for url in sqs.list_queues().get("QueueUrls", []):
        sqs.delete_queue(QueueUrl=url)
    if request.path.parent.name == "test_sns":
        for topic in sns.get_paginator("list_topics").paginate().build_full_result().get("Topics", []):
            sns.delete_topic(TopicArn=topic["TopicArn"])
