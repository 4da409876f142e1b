"""Users, passwords and permissions.

Begin with `accounts.py`, which applies the catalogue's commands to the tables in `users.py`, `access_keys.py` and
`issuers.py`. `passwords.py`, `tokens.py` and `certificates.py` identify a user. `patterns.py` and `acls.py` say
which names a permission covers. node/broker/access enforces the permissions.
"""
