"""Names, settings, feature levels and catalogue commands.

A command is a record that a node proposes to the catalogue's Raft log. `@command` gives it a stored number and the
feature level that it needs. Begin with `commands.py`, `topic_settings.py` and `features.py`.
"""
