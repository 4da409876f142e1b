"""RPC types that nodes send to partition and coordinator leaders."""
