# Adds TLS and authentication to docker-compose.yml:
#
#   deploy/make-secrets secrets 127.0.0.1 localhost node1 node2 node3
#   docker compose -f docker-compose.yml -f deploy/compose/secure.yml up

x-settings: &settings
  PLAIT_INSECURE: "false"
  PLAIT_ADMIN_PASSWORD_FILE: /run/secrets/admin-password
  PLAIT_TLS_CERT: /run/secrets/server.pem
  PLAIT_TLS_KEY: /run/secrets/server.key
  PLAIT_PEER_TLS_CERT: /run/secrets/peer.pem
  PLAIT_PEER_TLS_KEY: /run/secrets/peer.key
  PLAIT_PEER_TLS_CA: /run/secrets/peer-ca.pem
  # For the CLI in the container
  PLAIT_TLS_CA: /run/secrets/ca.pem
  PLAIT_USER: admin
  PLAIT_PASSWORD_FILE: /run/secrets/admin-password

x-secrets: &secrets [admin-password, ca.pem, server.pem, server.key, peer-ca.pem, peer.pem, peer.key]

services:
  node1:
    environment:
      <<: *settings
      PLAIT_SERVER: plaits://127.0.0.1:${NODE1_PORT:-4150}
    secrets: *secrets
  node2:
    environment:
      <<: *settings
      PLAIT_SERVER: plaits://127.0.0.1:${NODE2_PORT:-4250}
    secrets: *secrets
  node3:
    environment:
      <<: *settings
      PLAIT_SERVER: plaits://127.0.0.1:${NODE3_PORT:-4350}
    secrets: *secrets

# Paths are relative to docker-compose.yml
secrets:
  admin-password: {file: secrets/admin-password}
  ca.pem: {file: secrets/ca.pem}
  server.pem: {file: secrets/server.pem}
  server.key: {file: secrets/server.key}
  peer-ca.pem: {file: secrets/peer-ca.pem}
  peer.pem: {file: secrets/peer.pem}
  peer.key: {file: secrets/peer.key}
