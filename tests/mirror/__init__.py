"""`plait mirror` against the real brokers. `scripts/verify mirror` installs and runs them."""
