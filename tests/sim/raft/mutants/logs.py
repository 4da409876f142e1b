"""Mutants of log replication and commitment."""

from __future__ import annotations

from replication.raft import follower, leader, quorum
from replication.raft.core import RaftCore
from replication.raft.progress import Progress
from tests.sim.raft.mutants.mutant import Mutant, edit

_ABA = edit(
    RaftCore.truncate_after,
    ("            write.last_index = min(write.last_index, index)\n", "            pass\n"),
)

MUTANTS = (
    Mutant(
        "append acknowledged before sync",
        (4, 9),
        "A follower answers an append as soon as its entries stand in the log.",
        (edit(follower.on_append, ("core.send_durable(response)", "core.send(response)")),),
    ),
    Mutant(
        "leader counts its unsynced entries",
        (4, 9),
        "A leader counts its own entries before they are synced.",
        (edit(leader._durable_index, ("return core.stable_index", "return core.log.last_index")),),
    ),
    Mutant(
        "write of a truncated entry counts",
        (20,),
        "A sync of entries that were cut off meanwhile vouches for those that were written in their place.",
        (_ABA,),
    ),
    Mutant(
        "acknowledged by index, not by write",
        (17, 20),
        "A follower answers when its disk is said to reach an index, whichever entries those were.",
        (
            _ABA,
            edit(
                follower.on_append,
                (
                    "core.send_durable(response)",
                    "(core.send if core.stable_index >= last else core.send_durable)(response)",
                ),
            ),
        ),
    ),
    Mutant(
        "entries of older terms committed by counting",
        (13,),
        "A leader commits what a majority has, of whatever term (the paper's figure 8).",
        (
            edit(
                leader.advance_commit,
                ("index <= core.commit or core.log.term_at(index) != core.term", "index <= core.commit"),
            ),
        ),
    ),
    Mutant(
        "follower commits unmatched entries",
        (15, 23),
        "A follower commits as far as its leader, though it has other entries there.",
        (edit(follower.on_append, ("min(append.commit, last)", "min(append.commit, core.log.last_index)")),),
    ),
    Mutant(
        "heartbeat commits past the match index",
        (15,),
        "A beat tells a follower to commit what it is not known to have.",
        (edit(leader._send_heartbeat, ("min(core.commit, progress.match)", "core.commit")),),
    ),
    Mutant(
        "stale append truncates the log",
        (14,),
        "What stands behind the entries of an append is cut off, also where it does not contradict them.",
        (
            edit(
                follower._merge_entries,
                (
                    "    known = 0\n",
                    "    known = 0\n    last = max(entries[-1].index, core.commit)\n"
                    "    if last < log.last_index:\n        core.truncate_after(last)\n",
                ),
            ),
        ),
    ),
    Mutant(
        "truncates one entry too many",
        (22,),
        "A follower that drops conflicting entries drops the one before them too.",
        (
            edit(
                follower._merge_entries,
                ("core.truncate_after(entry.index - 1)", "core.truncate_after(entry.index - 2)"),
            ),
        ),
    ),
    Mutant(
        "acknowledges its whole log",
        (15,),
        "An answer names the follower's last entry, not the last of the append.",
        (
            edit(
                follower.on_append,
                ("append.sequence, True, last, 0", "append.sequence, True, core.log.last_index, 0"),
            ),
        ),
    ),
    Mutant(
        "previous term not compared",
        (15, 18),
        "An append is taken wherever the follower has any entry at the index before it.",
        (
            edit(
                follower.on_append,
                (
                    "core.log.term_at(append.previous_index) != append.previous_term",
                    "append.previous_index > core.log.last_index",
                ),
            ),
        ),
    ),
    Mutant(
        "conflicting entries kept",
        (14, 15),
        "A follower takes its own entry at an index for the leader's.",
        (edit(follower._merge_entries, ("if term == entry.term:", "if term is not None:")),),
    ),
    Mutant(
        "rejection counted as progress",
        (16,),
        "A leader believes that a follower has the entries where their logs may agree.",
        (
            edit(
                leader._on_rejected,
                (
                    "    progress.next = max(may_match, progress.match) + 1\n",
                    "    progress.match = max(may_match, progress.match)\n    progress.next = progress.match + 1\n"
                    "    advance_commit(core, core.now_ns)\n",
                ),
            ),
        ),
    ),
    Mutant(
        "match moves back",
        (17, 18),
        "An answer that comes late makes the leader believe that the follower has less.",
        (edit(Progress.acknowledged, ("if index <= self.match:", "if index == self.match:")),),
    ),
    Mutant(
        "response from an older term counts",
        (17,),
        "A leader takes a follower's answer to a leader of before for one to itself.",
        (
            edit(
                RaftCore._on_message,
                (
                    "elif message.term < self.term:",
                    "elif message.term < self.term and not isinstance(message, AppendResponse):",
                ),
            ),
        ),
    ),
    Mutant(
        "late rejection treated as data loss",
        (18,),
        "A refusal that was sent before the follower caught up makes the leader believe that it lost entries.",
        (
            edit(
                leader._on_rejected,
                ("known = response.sequence > progress.confirmed_sequence", "known = True"),
            ),
        ),
    ),
    Mutant(
        "quorum from an unsorted list",
        (19,),
        "What a majority has is read from the voters in the order of their ids.",
        (edit(quorum.quorum_value, ("values.sort()", "pass")),),
    ),
    Mutant(
        "half of the voters commit",
        (19,),
        "Of four voters, two that have an entry are enough.",
        (edit(quorum.quorum_value, ("(len(values) - 1) // 2", "len(values) // 2")),),
    ),
    Mutant(
        "proposal of another term appended",
        (25,),
        "What was decided by the leader of one term is appended in the next.",
        (edit(RaftCore.require_leader, ("or self.term != expected_term", "")),),
    ),
    Mutant(
        "window not freed after a loss",
        (27, 28),
        "Appends that are never answered keep the follower's window full.",
        (
            edit(
                leader._retry_unanswered, ("if progress.window and progress.acked_ns <= overdue_ns:", "if False:")
            ),
        ),
    ),
    Mutant(
        "probe never retried",
        (27,),
        "A probe or an offer that was lost is waited for for ever.",
        (
            edit(
                leader._retry_unanswered,
                ("elif progress.probed_ns is None or progress.probed_ns <= overdue_ns:", "elif False:"),
            ),
        ),
    ),
    Mutant(
        "uncommitted bytes not released on commit",
        (70,),
        "What was committed still counts as waiting: the leader refuses everything at last.",
        (
            edit(
                leader.advance_commit,
                ("core.uncommitted_bytes -= size_bytes", "pass"),
            ),
        ),
    ),
    Mutant(
        "uncommitted bytes not released on step-down",
        (70,),
        "A leader that steps down still counts what waited, and refuses proposals when it leads again.",
        (edit(RaftCore.end_leadership, ("        self.uncommitted_bytes = 0\n", "")),),
    ),
    Mutant(
        "fenced replica answers",
        (7, 10),
        "A replica whose disk failed still takes messages in, and answers.",
        (edit(RaftCore._on_message, ("self.role is Role.FENCED or message.target", "message.target")),),
    ),
    Mutant(
        "write after a failed one counts",
        (7, 10),
        "What waited for a write that failed is said when a later one is called done.",
        (
            edit(
                RaftCore._on_persisted,
                ("if self.role is Role.FENCED:\n            return", "if False:\n            return"),
            ),
            edit(RaftCore.fence, ("self.held.clear()", "self.role")),
        ),
    ),
    Mutant(
        "unbounded replication window",
        (65,),
        "A follower that does not answer is sent everything all the same.",
        (edit(Progress.full, ("return ", "return False and ")),),
    ),
)
