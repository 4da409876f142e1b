"""A broker node: partitions, coordinators, routing and the facade that gateways use.

Begin with node.py, which assembles the parts. A gateway calls broker/. routing/ takes the request to the leader of
its partition, on this node or another. There partition/ replicates it through Raft, and state/ applies it.

The *catalogue* (metadata/) is the cluster's replicated metadata: nodes, topics, users and the placement of
replicas. replicas.py opens what it assigns to this node. A *host* may run several nodes, called *shards*, to use
several cores.
"""
