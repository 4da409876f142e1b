"""A year of the real archiver in virtual time, against a model of the cluster."""
