"""Generates a queue's log."""

from __future__ import annotations

from node.delivery.attributes import RecordAttributes
from node.delivery.record_state import DeliveryRules
from node.records.entries import LEASE_POSITIONS
from node.state.commands import dead_letters, lease_expiry, leases, priorities, queues, redrive, usage
from node.state.dead_letter_outbox import VIA_EXCHANGE
from node.state.redrive import NO_LIMIT, ORIGINAL_REMOVED, RedriveSpec
from tests.snapshots.logs.generator import step
from tests.snapshots.logs.partitions import CONNECTIONS, PartitionLog

TARGETS = ("orders/0/7", "audit/1/8", "sales/#12/9")


class QueueLog(PartitionLog):
    def opening(self):
        return self.configure()

    def attributes(self, count: int) -> list[RecordAttributes]:
        now_ms = self.now_ms
        attributes = []
        first = self.number(0, count + 1)
        while first < count:
            dedup = self.pick("", "", f"id-{self.number(1, 12)}")
            last = first if dedup else self.number(first, count - 1)
            attributes.append(
                RecordAttributes(
                    first,
                    last,
                    deliver_at_ms=self.pick(0, 0, 0, now_ms + 100, now_ms + 3_000),
                    expires_at_ms=self.pick(0, 0, 0, now_ms + 1, now_ms - now_ms % 4_000 + 4_000),
                    priority=self.pick(0, 0, 3, 200),
                    group=self.pick("", "", "red", "blue"),
                    dedup=dedup,
                    dedup_until_ms=self.dedup_until_ms() if dedup else 0,
                    message_id=self.pick("", "message") if dedup else "",
                    size_bytes=self.pick(0, 0, 10, 20),
                )
            )
            first = last + self.number(1, 2)
        return attributes

    @step(2)
    def configure(self):
        rules = DeliveryRules(
            max_deliveries=self.pick(0, 2, 3),
            dead_letters=self.chance(0.7),
            expired_dead_letters=self.chance(),
            keeps_expired=self.chance(0.2),
            fair_by=self.pick("", "", "key", "header:sqs.group"),
            strict_priorities=self.chance(0.2),
        )
        if self.chance(0.3):
            rules = rules._replace(retry_type=self.pick("all", "failed"), retry_min_ms=50, retry_max_ms=500)
        return queues.configure("", rules.encoded())

    @step(2)
    def use_soft_lease(self):
        ranges = self.leasable_ranges("")
        lease_id = self.number(0, 3) * LEASE_POSITIONS + self.number(1, 3)  # below the ids of later leases
        consumer = CONNECTIONS[lease_id % len(CONNECTIONS)]
        return self.pick(
            leases.make_durable("", consumer, 1_000, ranges, lease_id, self.now_ms - 5),
            leases.ack_soft("", [[lease_id, *ranges[0]]]),
        )

    @step()
    def expire_at_once(self):
        self.require(self.state.next_offset)
        return self._publish_with_ttl_of_zero()

    def _publish_with_ttl_of_zero(self):
        offset = self.state.next_offset
        yield self.batch(1, attributes=[RecordAttributes(0, 0, expires_at_ms=self.now_ms + 1)])
        yield lease_expiry.expire_early("", [[offset, offset]])

    @step(3)
    def overflow(self):
        arguments = "", self.number(1, 3), self.state.next_offset, *self.pick([], [[self.number(0, 20), None]])
        return self.pick(
            queues.drop(*arguments),
            queues.dead_letter(*arguments),
            queues.evict("", [self.stored_span()], self.chance()),
            queues.count_discards(self.request()[0], self.number(1, 50)),
        )

    @step()
    def purge(self):
        first, last = self.stored_span()
        return queues.purge_step("", self.pick(0, first), last + 1, self.chance(), *self.pick([], ["retention"]))

    @step(2)
    def change_records(self):
        return self.pick(
            queues.set_sizes("", [[*self.stored_span(), 7]]),
            priorities.set_priorities([[*self.stored_span(), self.pick(0, 5)]]),
            priorities.finish_priorities(),
            queues.forget_dedup_ids(),
        )

    @step(2)
    def track_usage(self):
        return self.pick(
            usage.attach(self.pick(*CONNECTIONS), self.chance(0.3)),
            usage.unused(self.now_ms - 100, self.pick(500, 1 << 40)),
            usage.touch(),
            usage.expire_if_empty(),
            lease_expiry.consumer_gone(self.pick(*CONNECTIONS)),
        )

    # Dead letters

    @step(2)
    def change_target(self):
        queue = self.pick("", "first", "second", VIA_EXCHANGE, VIA_EXCHANGE)
        return dead_letters.set_target(queue, *self.pick([], [self.number(1, 99), self.chance()]))

    @step()
    def fence_outbox(self):
        return dead_letters.fence_outbox(self.number(1, 12), self.number(0, 1), self.number(0, 1))

    @step(5)
    def move_dead_letters(self):
        outbox = self.state.outbox
        self.require(outbox.has_head)
        head = outbox.head()
        last = self.number(head.first, head.last)
        if outbox.target.queue == VIA_EXCHANGE and not outbox.former:
            choices = [[head.first, last, self.some_of([7, 8, 9], 3), self.chance()]]
            if last < head.last:
                choices.append([last + 1, head.last, self.some_of([7, 8, 9]), False])
            deleted = self.some_of(sorted(outbox.routed.sequences.keys() - outbox.routed.pending.keys()))
            return dead_letters.route(["exchange", self.pick(None, "key"), "queue"], choices, deleted)
        return self.pick(
            dead_letters.pin_target("", outbox.target.queue or "first"),
            dead_letters.dead_lettered("", head.first, last),
            dead_letters.drop_cycle("", head.first, last),
        )

    @step(4)
    def confirm_routed(self):
        routed = self.state.outbox.routed
        target = self.one_of(sorted(routed.pending))
        batch = routed.pending[target][0]
        records = sum(entry.records for entry in batch.entries_for(target))
        if records > 1 and self.chance(0.7):
            part = [routed.sequences.get(target, 0), self.number(1, records - 1)]
            return dead_letters.routed(target, batch.number, "queue", part)
        return dead_letters.routed(target, batch.number, self.pick("queue", ""))

    # Redrives

    @step()
    def start_redrive(self):
        spec = RedriveSpec(
            token=f"token-{self.number(1, 99)}",
            limit=self.pick(NO_LIMIT, 3),
            shared_limit=self.chance(),
            subscription=self.pick("", "billing"),
            id_header=self.pick("", "id"),
            keeps_schedule=self.chance(0.3),
        )
        return redrive.redrive("", spec.to_list())

    @step(8)
    def scan_for_redrive(self):
        current = self.state.redrive
        self.require(current.is_scanning)
        first, last = self.span(current.scan_offset, current.end_offset)
        picks = [[self.pick(*TARGETS), [[first, last]]]]
        stayed = self.pick([], [["no origin", 1]])
        return redrive.redrive_step("", current.number, current.scan_offset, last + 1, picks, stayed)

    @step(8)
    def continue_redrive(self):
        current = self.state.redrive
        if current.must_pass_on:
            return redrive.redrive_passed("", current.number)
        target = self.one_of(name for name, outbox in sorted(current.outboxes.items()) if outbox)
        head = current.outboxes[target].head()
        return self.pick(
            redrive.redriven("", current.number, target, head.first, head.last),
            redrive.redelivered("", current.number, target, head.first, head.last, [[0, ORIGINAL_REMOVED]]),
            redrive.redrive_back("", current.number, target),
            redrive.redrive_stop(""),
        )
