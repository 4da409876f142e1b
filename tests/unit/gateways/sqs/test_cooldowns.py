from types import SimpleNamespace

from gateways.sqs.cooldowns import COOLDOWNS_MAX, Cooldowns


def test_cooldown_ends_after_a_minute_or_when_it_is_the_oldest_of_too_many():
    now_s = 0
    cooldowns = Cooldowns(SimpleNamespace(clock=SimpleNamespace(monotonic_ns=lambda: now_s * 10**9)))
    for queue in range(COOLDOWNS_MAX + 1):
        cooldowns.start("purge", queue)
    now_s = 59
    assert [cooldowns.is_running("purge", queue) for queue in (0, 1)] == [False, True]
    now_s = 60
    assert not cooldowns.is_running("purge", 1)
