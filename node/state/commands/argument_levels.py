"""The feature levels inside the arguments of partition commands (see cluster/model/level_rules.py)."""

from __future__ import annotations

from cluster.model.features import LEVEL_11
from cluster.model.level_rules import PLAIN, OneOf, Rule, plain, tuple_row
from node.delivery.record_state import RULE_LEVELS, Blame, DeliveryRules, Loss
from node.state.redrive import RedriveSpec

RULES = tuple_row(DeliveryRules, **RULE_LEVELS)
REDRIVE_SPEC = tuple_row(RedriveSpec, offset=LEVEL_11)
_BLAME = OneOf(plain(Blame) | {Blame.SEVERAL: LEVEL_11, Blame.MOVING: LEVEL_11})
STEP: dict[str, Rule] = {"budget_or_loss": tuple_row(Loss, blame=_BLAME), "budget_after_loss": PLAIN}
"""The last arguments of a step that ends leases: its budget, which a `Loss` may precede."""
