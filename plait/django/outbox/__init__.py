"""The Django app with the tables of `plait.outbox`, and the `plait_relay` management command."""
