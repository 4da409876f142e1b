"""One node, through the broker facade."""
