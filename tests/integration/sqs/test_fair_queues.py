"""A standard queue treats MessageGroupId as a tenant."""


def test_groups_take_turns_and_lock_nothing(sqs, name):
    url = sqs.create_queue(QueueName=name)["QueueUrl"]
    for tenants in "a" * 10, "aabb":
        entries = [{"Id": str(at), "MessageBody": each, "MessageGroupId": each} for at, each in enumerate(tenants)]
        sqs.send_message_batch(QueueUrl=url, Entries=entries)
    received = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=4)["Messages"]
    assert sorted(each["Body"] for each in received) == [*"aabb"]
