"""`plait subscription pause`, `resume` and `purge`.

These apply to shared subscriptions, which consume a topic like a queue.
"""

from __future__ import annotations

from plait import Client
from plait.cli.common.completers import SubscriptionName, TopicName
from plait.cli.common.options import DEFAULT_OPTIONS, Flag, Options
from plait.cli.common.output import emit
from plait.cli.common.session import confirm, connected, with_client


@connected
async def pause(
    client: Client, topic: TopicName, name: SubscriptionName, /, *, options: Options = DEFAULT_OPTIONS
) -> None:
    """Stop the deliveries of a shared subscription. Its backlog grows, within the topic's retention.

    Parameters
    ----------
    topic
        Topic name.
    name
        Subscription name.
    """
    handle = await client.topic(topic, create=False)
    await handle.change_subscription(name, paused=True)
    emit(options, {"paused": name}, f"paused subscription {name} of topic {topic}")


@connected
async def resume(
    client: Client, topic: TopicName, name: SubscriptionName, /, *, options: Options = DEFAULT_OPTIONS
) -> None:
    """Resume the deliveries of a paused shared subscription.

    Parameters
    ----------
    topic
        Topic name.
    name
        Subscription name.
    """
    handle = await client.topic(topic, create=False)
    await handle.change_subscription(name, paused=False)
    emit(options, {"resumed": name}, f"resumed subscription {name} of topic {topic}")


def purge(
    topic: TopicName, name: SubscriptionName, /, *, yes: Flag = False, options: Options = DEFAULT_OPTIONS
) -> int:
    """Skip a shared subscription's backlog, including leased messages. They stay in the topic.

    Parameters
    ----------
    topic
        Topic name.
    name
        Subscription name.
    yes
        Skip the confirmation prompt.
    """
    if not yes:
        exit_code = confirm(f"Skip all messages of subscription {name}?")
        if exit_code is not None:  # not confirmed
            return exit_code

    async def work(client: Client) -> None:
        handle = await client.topic(topic, create=False)
        await handle.seek_subscription(name, "end", kind="shared")
        emit(options, {"purged": name}, f"purged subscription {name} of topic {topic}")

    return with_client(options, work)
