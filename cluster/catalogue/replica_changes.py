"""Applies the commands that move replicas and set the homes of partitions."""

from __future__ import annotations

from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from cluster.catalogue.topics import Topic
from cluster.model.commands import CompleteReassignment, Reassign, SetHomes
from cluster.model.features import LEVEL_10
from cluster.model.move_commands import ExplainedMove, RequestMove
from cluster.placement.assignment import Assignment, Placement
from cluster.placement.reasons import PAUSABLE
from plait.wire.errors import BadRequest, NotFound, Unavailable


def reassign(catalogue: Catalogue, command: Reassign) -> Topic | None:
    assignment = _assignment_at_epoch(catalogue, command.group, command.epoch)
    places = [Placement(node, bool(votes)) for node, votes in command.places]
    has_voter = any(place.votes for place in places)
    repeats_node = len({place.node for place in places}) < len(places)
    if not has_voter or repeats_node:
        raise BadRequest(f"group {command.group} needs a voter and distinct nodes; nothing was changed")
    hosts = {catalogue.node_table.find(node).host_id for node, _ in places}
    if command.group != METADATA_GROUP and len(hosts) < len(places):
        raise BadRequest(f"group {command.group} needs distinct hosts; nothing was changed")
    if isinstance(command, RequestMove):  # from an administrator
        changed = assignment.on_request(places, command.replicas)
    elif isinstance(command, ExplainedMove):  # from the controller, with its reason
        if catalogue.settings.moves_paused and command.reason in PAUSABLE:  # it was planned just before the pause
            raise Unavailable(f"automatic moves are paused; group {command.group} was not moved")
        changed = assignment.reassigned(places, reason=command.reason)
        if catalogue.features_used >= LEVEL_10:  # Replay only: logs from below that level remember nothing
            changed = changed.remembering(assignment)
    else:
        # With `numbered`, a new replica's id is its node's id.
        changed = assignment.reassigned(places, command.renew, numbered=command.group == METADATA_GROUP)
    catalogue.bump_version(command.log_time_ms)
    catalogue.assignments.put(command.group, changed)
    return catalogue.topic_of(command.group)


def complete_reassignment(catalogue: Catalogue, command: CompleteReassignment) -> Topic | None:
    assignment = _assignment_at_epoch(catalogue, command.group, command.epoch)
    if assignment.is_moving:
        catalogue.bump_version(command.log_time_ms)
        catalogue.assignments.put(command.group, assignment.completed())
    return catalogue.topic_of(command.group)


def set_homes(catalogue: Catalogue, command: SetHomes) -> None:
    changed = False
    for group, host in command.homes:
        if catalogue.assignments.set_home(group, host):
            changed = True
    if changed:
        catalogue.bump_version(command.log_time_ms)


def _assignment_at_epoch(catalogue: Catalogue, group: int, epoch: int) -> Assignment:
    assignment = catalogue.assignments.get(group)
    if assignment is None:
        raise NotFound(f"group {group} does not exist; nothing was changed")
    if assignment.epoch != epoch:
        raise Unavailable(f"group {group} was reassigned concurrently; nothing was changed")
    return assignment
