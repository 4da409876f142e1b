"""The tasks that move dead letters to their queue or exchange, and back in a redrive."""
