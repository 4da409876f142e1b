"""Consumer group membership and partition assignment."""
