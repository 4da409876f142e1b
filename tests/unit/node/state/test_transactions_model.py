"""Model test of transactions over a network that drops, duplicates and delays commands.

The coordinator table and partition states are real, and may be restored from a snapshot at any time. The model
knows only which records each transaction published and acknowledged.
"""

from __future__ import annotations

from hypothesis import settings

from tests.unit.node.state.transactions_model_helpers import World

TestWorld = World.TestCase
TestWorld.settings = settings(max_examples=60, stateful_step_count=50, deadline=None)
