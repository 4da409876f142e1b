"""A broker node: partitions, coordinators, routing and the facade that gateways use."""
