"""Receipt handles after their timeout, the move to the dead-letter queue, and retries in FIFO queues."""

from tests.integration.amqp.broker import wait_until
from tests.integration.sqs.sns_helpers import code
from tests.integration.sqs.visibility_helpers import attribute, create, policy, receive


def bodies(messages):
    return [message["Body"] for message in messages]


def hide(sqs, url, message, seconds):
    sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=seconds)


def test_late_heartbeat_hides_the_message_and_is_no_receive(sqs, name):
    url = create(sqs, name, "late", "other")
    late, other = receive(sqs, url, VisibilityTimeout=1)
    wait_until(lambda: attribute(sqs, url, "ApproximateNumberOfMessages") == "2")
    hide(sqs, url, other, 0)
    hide(sqs, url, late, 300)
    assert bodies(receive(sqs, url)) == ["other"]
    hide(sqs, url, late, 0)
    (again,) = receive(sqs, url)
    assert again["Attributes"]["ApproximateReceiveCount"] == "2"
    sqs.delete_message(QueueUrl=url, ReceiptHandle=late["ReceiptHandle"])
    assert code(lambda: hide(sqs, url, again, 5)) == "InvalidParameterValue"


def test_old_handle_cannot_take_a_message_from_another_protocol(broker, sqs, name):
    url = create(sqs, name, "job")
    (old,) = receive(sqs, url, VisibilityTimeout=0)
    with broker.native() as client:
        (held,) = client.queue(name).receive(wait_s=30)
        assert code(lambda: hide(sqs, url, old, 0)) == "InvalidParameterValue"
        held.ack()


def test_message_moves_to_the_dead_letter_queue_only_at_the_next_receive(sqs, name):
    dead = create(sqs, f"{name}-dead")
    url = create(sqs, name, "finished late", "failed", RedrivePolicy=policy(sqs, dead, 1))
    late, _ = receive(sqs, url, VisibilityTimeout=1)
    wait_until(lambda: attribute(sqs, url, "ApproximateNumberOfMessages") == "2")
    sqs.delete_message(QueueUrl=url, ReceiptHandle=late["ReceiptHandle"])
    sqs.send_message(QueueUrl=url, MessageBody="fresh")
    assert bodies(receive(sqs, url, 1)) == ["fresh"]
    assert bodies(receive(sqs, dead, WaitTimeSeconds=20)) == ["failed"]


def test_lowered_receive_count_applies_at_once(sqs, name):
    dead = create(sqs, f"{name}-dead")
    url = create(sqs, name, "job", RedrivePolicy=policy(sqs, dead, 5))
    for _ in range(2):
        assert receive(sqs, url, VisibilityTimeout=0)
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"RedrivePolicy": policy(sqs, dead, 1)})
    assert receive(sqs, url) == []
    assert bodies(receive(sqs, dead, WaitTimeSeconds=20)) == ["job"]


def test_fifo_delivers_the_visible_start_of_a_group(sqs, name):
    url = create(sqs, f"{name}.fifo", "a1", "a2", "a3", "a4")
    first, second, third = receive(sqs, url, 3)
    hide(sqs, url, third, 0)
    assert receive(sqs, url) == []
    hide(sqs, url, first, 0)
    (again,) = receive(sqs, url)
    assert again["Body"] == "a1"
    for message in (again, second):
        sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    assert bodies(receive(sqs, url)) == ["a3", "a4"]


def test_failing_fifo_groups_do_not_starve_the_others(sqs, name):
    url = create(sqs, f"{name}.fifo", "a1", "b1", "c1")
    found = [bodies(receive(sqs, url, 1, VisibilityTimeout=0))[0] for _ in range(9)]
    assert found[:3] == ["a1", "b1", "c1"]
    assert min(map(found.count, found[:3])) >= 2


def test_exhausted_fifo_batch_moves_in_order_and_unblocks_its_group(sqs, name):
    dead = create(sqs, f"{name}-dead.fifo")
    url = create(sqs, f"{name}.fifo", "a1", "a2", "a3", RedrivePolicy=policy(sqs, dead, 1))
    assert bodies(receive(sqs, url, 2, VisibilityTimeout=0)) == ["a1", "a2"]
    assert bodies(receive(sqs, url, WaitTimeSeconds=20)) == ["a3"]
    wait_until(lambda: attribute(sqs, dead, "ApproximateNumberOfMessages") == "2")
    assert bodies(receive(sqs, dead)) == ["a1", "a2"]


def test_purge_forgets_deduplication_ids(sqs, name):
    url = create(sqs, f"{name}.fifo", "a1")
    sqs.purge_queue(QueueUrl=url)
    assert bodies(receive(sqs, create(sqs, f"{name}.fifo", "a1"))) == ["a1"]
