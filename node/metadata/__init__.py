"""The catalogue replica, cluster membership and the controller."""
