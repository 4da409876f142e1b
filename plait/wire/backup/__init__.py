"""The formats that backup and restore commands share with the broker.

Begin with `operations`, which has the requests and their results. They carry definitions (`entries`), messages
(`pages`), the locations of tiered records (`tiers`), and the proof that an archive is a cluster's own
(`histories`). `restores` describes the restores that the HTTP API starts.
"""
