"""RabbitMQ's management HTTP API. It translates onto the broker facade, as the AMQP methods do.

`server` authenticates a request and builds a `call.Call`. `routes` maps its path to a handler, which returns
the JSON to send. There is one module for each kind of resource. Begin with `routes.ROUTES`.

A virtual host is a Plait *namespace*. A queue's *key* is its name with that namespace. The *overview* is the
broker's cached collection of statistics (*figures*) from all nodes. `paced` iterates in time slices, so that a
long list does not block other clients.
"""
