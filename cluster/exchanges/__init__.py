"""AMQP topology: virtual hosts, exchanges and bindings.

Begin with `table.py`, which applies the catalogue's commands. `routing.py` finds a message's destinations, using
the index that `matchers.py` keeps of each exchange's bindings.
"""
