"""Mutants of reads, leader readiness, quiescence and snapshots."""

from __future__ import annotations

from replication.raft import follower, leader, quiescence
from replication.raft.core import RaftCore
from replication.raft.read_index import PendingReads
from tests.sim.raft.mutants.mutant import Mutant, edit

MUTANTS = (
    Mutant(
        "read without ReadIndex",
        (41, 43),
        "A leader answers reads because it led a moment ago: while it was paused another one was elected.",
        (
            edit(
                leader.flush,
                (
                    "        _confirm_reads(core)\n",
                    "        core.output.reads += core.reads.confirmed(core.reads.round)\n",
                ),
            ),
        ),
    ),
    Mutant(
        "read before the first commit of the term",
        (38,),
        "A new leader answers reads with what it knew to be committed before.",
        (
            edit(
                leader.flush,
                ("if core.reads.queued and core.commit >= core.first_of_term:", "if core.reads.queued:"),
            ),
        ),
    ),
    Mutant(
        "read joins a round that is in flight",
        (39, 40),
        "Answers to a question that was asked before the read began speak for it.",
        (
            edit(
                PendingReads.add,
                (
                    "self.queued.append(self._tickets)",
                    "(self._rounds[-1].tickets if self._rounds else self.queued).append(self._tickets)",
                ),
            ),
        ),
    ),
    Mutant(
        "read rounds share a number",
        (39,),
        "Every round has the same number: an old answer confirms a new read.",
        (edit(PendingReads.begin, ("self.round += 1", "self.round = 1")),),
    ),
    Mutant(
        "reads kept when leadership ends",
        (43,),
        "Reads that waited are neither answered nor given up.",
        (edit(RaftCore.end_leadership, ("        self._output.lost_reads += self.reads.drop()\n", "")),),
    ),
    Mutant(
        "no first entry of the term",
        (38, 42),
        "A new leader does not open its term with an entry.",
        (
            edit(
                leader.become_leader,
                (
                    "    append(core, now_ns, [Entry(core.first_of_term, core.term, KIND_NOOP",
                    "    ([Entry(core.first_of_term, core.term, KIND_NOOP",
                ),
            ),
        ),
    ),
    Mutant(
        "ready before the first entry of the term is applied",
        (42,),
        "A new leader serves a state that lacks what was committed before it.",
        (edit(RaftCore.ready, (" and self.applied_index >= self.first_of_term", "")),),
    ),
    Mutant(
        "quiesces while followers lag",
        (37,),
        "A group falls asleep that is not done.",
        (
            edit(quiescence._idle, ("progress.match == last", "True")),
            edit(
                quiescence.on_quiesce,
                ("core.stable_index == core.log.last_index == sleep.index", "True"),
                ("max(core.commit, sleep.index)", "core.commit"),
            ),
        ),
    ),
    Mutant(
        "quiesced follower ignores candidates",
        (37,),
        "A follower that sleeps does not hear who wants to lead.",
        (
            edit(
                RaftCore._on_message,
                (
                    "            if message.source != self.leader:\n",
                    "            if isinstance(message, VoteRequest):\n                return\n"
                    "            if message.source != self.leader:\n",
                ),
            ),
        ),
    ),
    Mutant(
        "quiesced follower misses leader failure",
        (37,),
        "A follower sleeps on when its leader is gone.",
        (
            edit(
                quiescence.node_down,
                (
                    "    core.asleep = False\n    core.leader = 0\n",
                    "    if core.asleep:\n        return\n    core.leader = 0\n",
                ),
            ),
        ),
    ),
    Mutant(
        "quiesced leader ignores a returning node",
        (37,),
        "A leader that sleeps is not woken by a node that comes back.",
        (
            edit(
                RaftCore.node_up,
                ("if progress.node == node:", "if progress.node == node and not self.asleep:"),
            ),
        ),
    ),
    Mutant(
        "snapshot's term not compared",
        (55, 56),
        "A follower that has any entry at the snapshot's index says that it has the leader's.",
        (
            edit(
                follower.on_snapshot_offer,
                ("core.log.term_at(offer.index) == offer.index_term", "offer.index <= core.log.last_index"),
            ),
        ),
    ),
    Mutant(
        "stale snapshot installed",
        (14, 57),
        "A follower lets a snapshot replace what it has and knows to be committed.",
        (
            edit(
                follower.on_snapshot_offer,
                (
                    "known = offer.index <= core.commit or core.log.term_at(offer.index) == offer.index_term",
                    "known = False",
                ),
            ),
        ),
    ),
    Mutant(
        "installed snapshot's membership ignored",
        (48,),
        "A replica goes by its former members behind a snapshot.",
        (edit(follower.installed, ("core.memberships = [(index, membership), *later]", "pass")),),
    ),
    Mutant(
        "commit index not advanced by a snapshot",
        (53, 57),
        "A replica has a snapshot and believes that what is in it is not committed.",
        (edit(follower.installed, ("core.commit = max(core.commit, index)", "pass")),),
    ),
    Mutant(
        "endless probe at the snapshot index",
        (29, 55),
        "A leader does not offer its snapshot to whoever contradicts the last entry that is in it.",
        (edit(leader._on_rejected, ("if not response.damaged:", "if False:")),),
    ),
    Mutant(
        "no snapshot offered",
        (55,),
        "A leader whose log does not reach back to its follower waits.",
        (edit(leader._offer, ("        _send_offer(core, progress)\n", "")),),
    ),
    Mutant(
        "whole log committed at startup",
        (57,),
        "A replica that starts takes its whole log for committed.",
        (edit(RaftCore.__init__, ("self.commit = log.snapshot_index", "self.commit = log.last_index")),),
    ),
)
