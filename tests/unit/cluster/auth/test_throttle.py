"""Rate limits on failed logins."""

from cluster.auth.throttle import CHANGED_FOR_MS, SOURCE_BURST, USER_BURST, USER_INTERVAL_MS, LoginThrottle


def test_failures_block_only_that_user_on_that_address_for_a_while():
    throttle = LoginThrottle()
    for _ in range(USER_BURST):
        assert throttle.wait_ms("a", "kim", 0) == 0
        throttle.failed("a", "kim", 0)
    assert throttle.wait_ms("a", "kim", 0) == USER_INTERVAL_MS
    assert throttle.wait_ms("a", "kim", USER_INTERVAL_MS) == 0
    assert throttle.wait_ms("b", "kim", 0) == throttle.wait_ms("a", "lee", 0) == 0


def test_failures_for_many_users_block_the_address_except_for_its_known_users():
    throttle = LoginThrottle()
    throttle.succeeded("a", "kim")
    for number in range(SOURCE_BURST):
        throttle.failed("a", str(number), 0)
    assert throttle.wait_ms("a", "lee", 0) > 0
    assert throttle.wait_ms("a", "kim", 0) == throttle.wait_ms("b", "lee", 0) == 0


def test_retries_of_a_replaced_password_do_not_lock_out_the_new_one():
    passwords = {"kim": "old"}
    throttle = LoginThrottle(passwords.get)
    throttle.succeeded("a", "kim")
    passwords["kim"] = "new"
    for now_ms in range(0, 60_000, 20):
        assert throttle.wait_ms("a", "kim", now_ms) == throttle.wait_ms("a", "lee", now_ms) == 0
        throttle.failed("a", "kim", now_ms)
        throttle.succeeded("a", "kim")
    for source, now_ms in ("stranger", 0), ("a", CHANGED_FOR_MS):
        for _ in range(USER_BURST):
            throttle.failed(source, "kim", now_ms)
        assert throttle.wait_ms(source, "kim", now_ms) == USER_INTERVAL_MS
