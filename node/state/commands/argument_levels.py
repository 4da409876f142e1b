"""The feature levels inside the arguments of partition commands (see cluster/model/level_rules.py)."""

from __future__ import annotations

from cluster.model.features import LEVEL_11
from cluster.model.level_rules import PLAIN, OneOf, Rule, When, plain, tuple_row
from node.delivery.lease_owners import is_isolating_owner
from node.delivery.record_state import RULE_LEVELS, Blame, DeliveryRules, Loss
from node.state.redrive import RedriveSpec

OWNER: dict[str, Rule] = {"consumer": When("that isolates", is_isolating_owner, LEVEL_11)}
"""For the commands that store a consumer's id."""
RULES = tuple_row(DeliveryRules, **RULE_LEVELS)
REDRIVE_SPEC = tuple_row(RedriveSpec, offset=LEVEL_11)
_BLAME = OneOf(plain(Blame) | {Blame.SEVERAL: LEVEL_11, Blame.MOVING: LEVEL_11})
STEP: dict[str, Rule] = {"budget_or_loss": tuple_row(Loss, blame=_BLAME), "budget_after_loss": PLAIN}
"""The last arguments of a step that ends leases: its budget, which a `Loss` may precede."""
