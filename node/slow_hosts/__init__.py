"""Finds the hosts that are much slower than their peers, so that leaderships and clients can leave them."""
