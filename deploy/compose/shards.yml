# Two shards on each node, with their own native and Kafka ports published (docs/operations/shards.md):
#
#   docker compose -f docker-compose.yml -f deploy/compose/shards.yml up
#
# For more shards, widen each range. It starts 1000 above the node's default port.

services:
  node1:
    environment: {PLAIT_SHARDS: "2"}
    ports: ["127.0.0.1:5150-5151:5150-5151", "127.0.0.1:10092-10093:10092-10093"]
  node2:
    environment: {PLAIT_SHARDS: "2"}
    ports: ["127.0.0.1:5250-5251:5250-5251", "127.0.0.1:10192-10193:10092-10093"]
  node3:
    environment: {PLAIT_SHARDS: "2"}
    ports: ["127.0.0.1:5350-5351:5350-5351", "127.0.0.1:10292-10293:10092-10093"]
