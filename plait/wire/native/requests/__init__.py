"""The requests of the native protocol, each declared with `@request`.

A declaration gives the request's number and name. Its fields, in order, follow the correlation id on the wire, and
their annotations are the checks that the broker applies. Begin with `core`.
"""
