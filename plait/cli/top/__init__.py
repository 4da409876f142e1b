"""`plait top`: its figures, and their display on a terminal."""
