"""Submits the commands of a plan: the steps with which `plait apply` makes the cluster match a definitions file.

An *item* is something that the file defines, such as a queue or a user, and its *place* is its path of keys in
the file. A file may name an *owner*, such as a team, which the cluster records for the file's items.

A plan with errors is never run. Unless the run is forced, no item is replaced (deleted and created again), and a
queue or topic is deleted only if it is still empty at that moment.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from itertools import groupby

from cluster.model.commands import ChangeTopic, Command, CreateTopic, DeleteTopic, ResizeTopic
from cluster.model.definition_commands import Bind, ChangeGroupConfigs, DeleteExchange, DeletePolicy, Unbind
from cluster.model.subscription_commands import ChangeSubscription, Subscribe, Unsubscribe
from gateways.definitions.plan import Plan, Step
from gateways.definitions.report import changed_fields
from node.broker import Broker, BrokerSession
from node.broker.admin.previews import Change
from plait.wire.errors import Closed, InUse, NotFound, PlaitError
from replication.runtime.promise import all_of, spawn

STEPS_IN_FLIGHT = 32


class Execution:
    def __init__(self, broker: Broker, admin: BrokerSession, plan: Plan, is_forced: bool) -> None:
        self._broker = broker
        self._admin = admin
        self._plan = plan
        self._is_forced = is_forced
        self._changes_made = 0

    async def run(self, is_abandoned: Callable[[], bool]) -> None:
        """Return once every connected node has the changes. Raises PlaitError, also if the client has gone."""
        assert not self._plan.document.errors, "a plan with errors is incomplete"
        replaces = any(step.action == "replace" for step in self._plan.steps)
        assert self._is_forced or not replaces, "every replacement is a risk, which needs --force"
        for command in self._plan.claim:  # records the file's owner for its items
            await self._submit(command)
        for batch in _batches(self._plan.steps):
            if is_abandoned():
                raise Closed(f"the client left after {self._changes_made:,} changes")
            await self._run_together(batch)
        for command in self._plan.release:  # ends the ownership of deleted items, and records the file's passwords
            await self._submit(command)
        await self._broker.definitions.visibility.wait()

    async def _run_together(self, steps: list[Step]) -> None:
        outcomes = [spawn(self._broker.tasks, "apply", self._run_step(step)) for step in steps]
        await all_of(outcomes).wait()
        for step, outcome in zip(steps, outcomes, strict=True):
            try:
                outcome.result()
            except PlaitError as error:
                progress = f"{self._changes_made:,} of {len(self._plan.actions()):,} changes were made"
                message = f"{step.place}: {error.message}. {progress}; apply the file again to continue"
                raise type(error)(message) from None

    async def _run_step(self, step: Step) -> None:
        with ExitStack() as audited:
            for place, action in step.actions.items():
                changes = changed_fields(self._plan, place)
                audited.enter_context(
                    self._admin.cluster.log_applied(action, str(place), changes, self._is_forced)
                )
            await self._submit_step(step)

    async def _submit_step(self, step: Step) -> None:
        for command in step.commands:
            try:
                await self._submit(command)
            except NotFound:
                # A replaced item gets its bindings back, but a temporary queue may be gone by now.
                is_restored_binding = step.action == "replace" and isinstance(command, Bind)
                if not is_restored_binding:
                    raise
        self._changes_made += len(step.actions)

    async def _submit(self, command: Command) -> None:
        await self._broker.topology.through_election(partial(self._submit_once, command))

    async def _submit_once(self, command: Command) -> None:
        """Make one attempt at a command. Every command is safe to repeat.

        A command that also concerns partitions goes through the broker's service for it. The others only change
        the catalogue.
        """
        broker = self._broker
        match command:
            case CreateTopic(kind, name, settings):
                await broker.admin.create(kind, name, dict(settings)).wait()
            case ChangeTopic(name, settings):
                await broker.admin.change(name, dict(settings)).wait()
            case ResizeTopic(name, partitions, replicas):
                await broker.admin.resize(name, partitions, replicas).wait()
            case DeleteTopic(name, topic_id):
                if not await self._delete(name, topic_id):
                    raise InUse("it is no longer known to be empty, and was kept")
            case Subscribe(key, name, settings):
                await broker.subscriptions.subscribe(key, name, settings).wait()
            case ChangeSubscription(key, name, settings):
                await broker.subscriptions.change(key, name, settings).wait()
            case ChangeGroupConfigs(group, values):
                await broker.share_groups.configure(group, values).wait()
            case Unsubscribe(key, name):
                with suppress(NotFound):  # it is already gone, perhaps through an earlier attempt
                    await broker.subscriptions.unsubscribe(
                        key, name, shared=True, unmoved="wait" if self._is_forced else "refuse"
                    ).wait()
            case Unbind() | DeleteExchange() | DeletePolicy():
                with suppress(NotFound):  # it is already gone, perhaps through an earlier attempt
                    await broker.definitions.submit(command)
            case _:
                await broker.definitions.submit(command)

    async def _delete(self, name: str, topic_id: int) -> bool:
        """Delete a queue or topic.

        Return False if the deletion is not forced, and a message may have arrived since the plan.
        """
        only_if_empty = not self._is_forced
        topic = self._broker.access.catalogue.topic_by_id(topic_id)
        if only_if_empty and topic is not None:
            # Count the messages that would be lost. `new=None` stands for a deletion.
            (effect,) = await self._broker.previews.count([Change(topic, old=topic.settings, new=None)])
            if effect.messages != 0:  # None means that they could not be counted
                return False
        return await self._broker.declared.delete(name, topic_id, only_if_empty).wait()


def _batches(steps: list[Step]) -> Iterator[list[Step]]:
    """Split the steps into batches that run concurrently.

    Neighbouring steps of one kind and action can run together, unless their order matters.
    """
    for (kind, action), group in groupby(steps, lambda step: (step.place.kind, step.action)):
        alike = list(group)
        is_ordered = kind in ("issuers", "policies", "operator_policies") or action == "replace"
        size = 1 if is_ordered else STEPS_IN_FLIGHT
        for start in range(0, len(alike), size):
            yield alike[start : start + size]
