"""This node's copy of the cluster metadata (the catalogue), cluster membership and the controller."""
