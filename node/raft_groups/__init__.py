"""This node's Raft groups: leader tracking, leadership transfer and replica reassignment."""
