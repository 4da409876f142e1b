"""Faults that the histories must notice, one for each promise of the mirror. Only the fork server applies them."""

from importlib import import_module

VARIABLE = "PLAIT_MIRROR_MUTANT"


def _account_has_no_objection():
    import_module("plait.tools.mirror.account").Account.objections = lambda account: []


def _every_copy_keeps_enough():
    import_module("plait.tools.mirror.keeping").differences = lambda source, target: []


def _way_back_misses_tombstones():
    import_module("plait.tools.mirror.logs.tombstones").Tombstones.fill = lambda *arguments: None


MUTANTS = {
    "account_has_no_objection": _account_has_no_objection,
    "every_copy_keeps_enough": _every_copy_keeps_enough,
    "way_back_misses_tombstones": _way_back_misses_tombstones,
}
