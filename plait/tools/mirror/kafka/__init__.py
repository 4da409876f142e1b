"""Mirrors Kafka's topics, with confluent-kafka.

Begin with `link`. `log` reads and writes records for `plait.tools.mirror.logs`, which does the copying.
`configs` and `groups` copy topic configs and committed offsets, through the admin client in `broker`.
"""
