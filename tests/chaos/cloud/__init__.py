"""A cloud's delays and slow hosts on one Linux machine, for scripts/chaos and scripts/compare."""
