"""Finds the changes that need `--force`, by comparing the states before and after a plan. Only `usage` does I/O.

A *plan* is what applying a definitions file would change. A plan without risks keeps these promises:

1. A message that had a route to a queue or topic still has it (`routes`).
2. No message, stored or future, is kept for less time (`retention`, `unused_policies`).
3. A client of any protocol can still declare, publish and consume what it could (`clients`).
4. A client that could log in still can, as the same user (`logins`), and keeps its rights (`rights`).
5. Nothing is allowed only because an entry was removed (`logins`, `rights`).
6. No item changes that is also listed in a file with another `owner`.

The comparisons use the settings in effect, so it does not matter which edit causes a difference. In doubt, they
report a risk.

A risk is a `Note` at a *place*, the path of an item in the file. In the catalogue, a `Topic` is a topic or a
queue. Its `settings` are those in effect, as opposed to the `declared` ones.
"""

from __future__ import annotations

from collections.abc import Iterator

from gateways.definitions.places import Note, Place
from gateways.definitions.plan import Plan
from gateways.definitions.risks.clients import refused_clients
from gateways.definitions.risks.logins import changed_logins
from gateways.definitions.risks.retention import lost_messages
from gateways.definitions.risks.rights import changed_rights
from gateways.definitions.risks.routes import lost_routes
from gateways.definitions.risks.unused_policies import losses_of_later_queues
from gateways.definitions.risks.usage import Usage
from plait.common.plural import listing


def find_risks(plan: Plan, usage: Usage) -> list[Note]:
    return [
        *lost_routes(plan.before, plan.after),
        *lost_messages(plan, usage),
        *losses_of_later_queues(plan),
        *refused_clients(plan, usage),
        *changed_logins(plan),
        *changed_rights(plan, usage),
        *_changes_for_other_owners(plan),
    ]


def _changes_for_other_owners(plan: Plan) -> Iterator[Note]:
    for place in plan.old_items:
        if _is_changed(plan, place):
            owners = plan.ownership.other_owners(place)
            if owners:
                yield Note(place, f"would differ from the file of the owner {listing(owners)}")


def _is_changed(plan: Plan, place: Place) -> bool:
    if place not in plan.new_items or plan.new_items[place].body != plan.old_items[place].body:
        return True
    if place.kind != "users":
        return False
    old_hash = plan.before.catalogue.accounts.password_hash(place.name)  # a body has no secrets
    return plan.after.catalogue.accounts.password_hash(place.name) != old_hash
