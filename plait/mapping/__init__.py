"""How the messages and names of other protocols are stored. The gateways and `plait mirror` share it."""
