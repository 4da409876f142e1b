# Continuous backup to a volume that the nodes share (docs/operations/archive.md):
#
#   docker compose -f docker-compose.yml -f deploy/compose/archive.yml up
#   docker compose exec node1 plait backup --list file:///archive
#
# That undoes mistakes, but is lost with the host. For a bucket, change the URL and add the store's variables.

x-archived: &archived
  environment: {PLAIT_ARCHIVE: "file:///archive"}
  volumes: ["archive:/archive"]

services:
  node1: *archived
  node2: *archived
  node3: *archived

volumes:
  archive:
