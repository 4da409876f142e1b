"""Mutants that need a scripted scenario, because random runs rarely or never trigger them."""

from __future__ import annotations

from replication.raft import conf_change, elections, leader
from tests.sim.raft.mutants.mutant import Layer, Mutant, edit

MUTANTS = (
    Mutant(
        "loaded entries not rechecked",
        (21,),
        "What was read for a follower is sent, whatever has become of the log meanwhile.",
        (
            edit(
                leader.loaded,
                ("and core.log.term_at(entries[-1].index) == entries[-1].term", ""),
            ),
        ),
        Layer.SCRIPTS,
    ),
    Mutant(
        "uncommitted removal stops a campaign",
        (35,),
        "A replica goes by a change that is not committed, and which nobody else may have.",
        (
            edit(
                elections.may_campaign,
                ("uncommitted = core.membership_index > core.commit", "uncommitted = False"),
            ),
        ),
        Layer.SCRIPTS,
    ),
    Mutant(
        "silent or damaged learner becomes a voter",
        (49,),
        "Whoever has nearly everything may vote, be it gone since, or unfit to lead.",
        (edit(conf_change._check_caught_up, ("if silent or progress.damaged:", "if False:")),),
        Layer.SCRIPTS,
    ),
    Mutant(
        "response from a non-member counts",
        (51,),
        "A leader takes what a replica says that has left for the word of another one.",
        (
            edit(
                leader.on_append_response,
                (
                    "progress = core.progress.get(response.source)",
                    "progress = core.progress.get(response.source, ([None, *core.progress.values()])[-1])",
                ),
            ),
        ),
        Layer.SCRIPTS,
    ),
    Mutant(
        "follower's data loss ignored",
        (63,),
        "A leader ignores that a follower does not have what it had acknowledged.",
        (edit(leader._on_rejected, ("if known and not response.damaged:", "if False:")),),
        Layer.SCRIPTS,
    ),
    Mutant(
        "commit waits for the leader's own disk",
        (65,),
        "What a majority of the others has on disk is not committed before the leader has it, too.",
        (
            edit(
                leader.advance_commit,
                (
                    "lambda voter: _durable_index(core, voter))",
                    "lambda voter: min(_durable_index(core, voter), core.stable_index))",
                ),
            ),
        ),
        Layer.SCRIPTS,
    ),
    Mutant(
        "candidate does not wait for its disk",
        (65,),
        "Whoever has a slow disk begins another term before it has voted in the last one, and so for ever.",
        (edit(elections.on_election_timeout, ('if core.candidate == "real"', 'if core.candidate == "none"')),),
        Layer.SCRIPTS,
    ),
)
