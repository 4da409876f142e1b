"""Users' regular expressions, matched with bounded work (docs/decisions/0019-patterns.md)."""
