"""Dead-letter queues and exchanges, and redrive."""
