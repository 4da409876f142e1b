"""The requests of the native protocol, each declared with `@request`.

A declaration gives the request's number and name. Its fields, in order, follow the correlation id on the wire, and
their annotations are the checks that the broker applies. Begin with `core`.

With `last_optional`, the last field is not sent while it has its default. So that default may lie outside of the
checked range, such as -1 for an unsigned number.
"""
