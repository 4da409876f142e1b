"""Client sessions: name resolution and authorization in front of the broker facade."""
