"""SQS and SNS clients of users with different default namespaces."""

from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.sqs.auth_helpers import client_of, code_of, new_user
from tests.integration.sqs.broker import running_broker


def test_queues_and_topics_stay_in_the_users_namespace(tmp_path):
    with running_broker(tmp_path, *password_flags(tmp_path)) as node, node.native(**ADMIN) as admin:
        shop, bank = (
            new_user(admin, read="*", write="*", configure="*", namespace=each) for each in ("shop", "bank")
        )
        admin.set_default_namespace(shop.user, "shop")
        admin.set_default_namespace(bank.user, "bank")
        with (
            client_of(node, shop) as sqs,
            client_of(node, shop, "sns") as sns,
            client_of(node, bank) as other_sqs,
            client_of(node, bank, "sns") as other_sns,
        ):
            url = sqs.create_queue(QueueName="jobs")["QueueUrl"]
            arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
            topic = sns.create_topic(Name="events")["TopicArn"]
            sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn, Attributes={"RawMessageDelivery": "true"})
            sns.publish(TopicArn=topic, Message="hello")
            assert url.endswith("/jobs")
            assert sqs.list_queues()["QueueUrls"] == [url]
            assert admin.queue("shop.jobs").describe().name == "shop.jobs"

            assert not other_sqs.list_queues().get("QueueUrls")
            assert not other_sns.list_topics()["Topics"]
            assert "NonExistentQueue" in code_of(other_sqs.receive_message, QueueUrl=url)
            assert code_of(other_sns.publish, TopicArn=topic, Message="x") == "NotFound"
            assert [
                each["Body"] for each in sqs.receive_message(QueueUrl=url, WaitTimeSeconds=10)["Messages"]
            ] == ["hello"]

            admin.set_default_namespace(shop.user, "bank")
            assert "AccessDenied" in code_of(sqs.receive_message, QueueUrl=url)
