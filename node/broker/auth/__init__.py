"""Logins, users and their permissions.

Begin with `login`, which maps a password (`scram`, `plain_passwords`), a token (`issuers`) or a certificate to a
user. `access_control` caches each user's rules, which `rights` compiles from grants and Kafka ACLs. `users` and
`permissions` change what is stored. Each request is checked in `node/broker/access/guard.py`.
"""
