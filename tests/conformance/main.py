"""Run client test suites on Plait and on the real broker. Fails if a test passes only on the real broker."""

from __future__ import annotations

import argparse
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from pathlib import Path

from tests.compare.processes import CompareFailed
from tests.conformance import amqp, kafka, redis, sqs
from tests.conformance.isolated import run_isolated
from tests.conformance.sources import conformance_cache, digest, venv
from tests.conformance.suite import PASSED, SKIPPED, Results, listed_exceptions

PROTOCOLS = {"amqp": amqp, "kafka": kafka, "redis": redis, "sqs": sqs}
MESSAGE_CHARACTERS = 200


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("scripts/conformance", description=__doc__)
    add = parser.add_argument
    add("protocol", choices=PROTOCOLS)
    add("--suites", nargs="+", metavar="NAME", help="default: all")
    add("-k", default="", metavar="TEXT", help="run only tests whose names contain this")
    add("--jobs", type=int, default=2, metavar="N", help="suites that run at once (default: 2)")
    add("--shards", type=int, default=1, metavar="N", help="Plait's shards (default: 1)")
    add("--refresh", action="store_true", help="run on the real broker even if its results are cached")
    add("--peer-only", action="store_true", help="only record the real broker's results")
    options = parser.parse_args()
    known = PROTOCOLS[options.protocol].SUITES
    options.suites = list(dict.fromkeys(options.suites or known))
    if unknown := [name for name in options.suites if name not in known]:
        parser.error(f"unknown suite {unknown[0]!r}; choose from {', '.join(known)}")
    if options.jobs < 1:
        parser.error(f"--jobs must be at least 1, got {options.jobs}")
    return options


def differences(peer: Results, plait: Results, exceptions: dict[str, str]) -> dict[str, str | None]:
    """Map each test that passes only on the peer to the reason for that, or to None if none is listed."""
    return {
        test: next((reason for glob, reason in exceptions.items() if fnmatchcase(test, glob)), None)
        for test, (outcome, _) in peer.items()
        if outcome == PASSED and plait.get(test, ("missing",))[0] != PASSED
    }


def check(name: str, python: Path, options: argparse.Namespace) -> tuple[str, bool]:
    """Return a suite's table row, and whether every difference has a reason."""
    plan = PROTOCOLS[options.protocol]
    suite, runs = plan.SUITES[name], conformance_cache() / "runs"
    cached = conformance_cache() / f"{name}-{digest(plan.PEER, plan.REQUIREMENTS, suite)}.json"

    def run(broker: str, pattern: str) -> Results:
        print(f"running {name} on {broker}; logs are in {runs / f'{name}-{broker}'}", file=sys.stderr)
        results = run_isolated(
            options.protocol, name, broker, python, pattern, runs / f"{name}-{broker}", options.shards
        )
        if not pattern and broker == "peer" and not _passed(results):
            raise CompareFailed(f"no test of {name} passed on {plan.PEER}")
        return results

    if options.refresh or not cached.exists():
        cached.write_text(json.dumps(run("peer", "")))
    peer = json.loads(cached.read_text())
    plait = {} if options.peer_only else run("plait", options.k)
    if options.k and not options.peer_only:
        peer = {test: peer[test] for test, (outcome, _) in plait.items() if test in peer and outcome != SKIPPED}
    found = {} if options.peer_only else differences(peer, plait, listed_exceptions(name))
    for test, reason in found.items():
        outcome, message = plait.get(test, ("did not run", ""))
        detail = reason or f"{outcome}: {' '.join(message.split())[:MESSAGE_CHARACTERS]}"
        print(f"{'expected' if reason else 'FAILED'} {name} {test}: {detail}", file=sys.stderr)
    total = sum(outcome != SKIPPED for outcome, _ in peer.values())
    unexplained = sum(reason is None for reason in found.values())
    cells = (total, _passed(peer), "-" if options.peer_only else _passed(plait), len(found) - unexplained)
    row = f"| {name} {suite.source.version} | {' | '.join(map(str, cells))} | {unexplained} |"
    print(row, file=sys.stderr)
    return row, not unexplained


def _passed(results: Results) -> int:
    return sum(outcome == PASSED for outcome, _ in results.values())


def main() -> int:
    options = parse_options()
    plan = PROTOCOLS[options.protocol]
    plan.install_peer()
    python = venv(plan.REQUIREMENTS)
    for name in options.suites:
        plan.SUITES[name].source.unpacked()  # the suites run without a network
    with ThreadPoolExecutor(options.jobs) as pool:
        checked = list(pool.map(lambda name: check(name, python, options), options.suites))
    print(f"| Suite | Tests | Pass on {plan.PEER} | Pass on Plait | Listed exceptions | Failures |")
    print("|-|-:|-:|-:|-:|-:|", *(row for row, _ in checked), sep="\n")
    return 0 if all(good for _, good in checked) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except CompareFailed as error:
        sys.exit(f"scripts/conformance: {error}")
