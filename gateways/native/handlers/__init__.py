"""Request handlers. Each calls the client's `BrokerSession`, which checks permissions, and encodes the result.

A handler gets the session, the decoded request, and the frame's binary payload. `request.correlation` is the id
that the response repeats. `note_declaration` records the settings that a client relies on, so that `plait apply`
can warn before it changes them.
"""
