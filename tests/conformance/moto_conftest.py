"""Replaces the conftest.py of moto's tests, which expect STS and a server that resets itself before each test."""

from __future__ import annotations

import boto3
import pytest


@pytest.fixture
def account_id():
    return "123456789012"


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
