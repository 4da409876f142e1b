"""The leader's side of consumers: deliveries, lease timeouts, pull receive and shared subscriptions."""
