"""`plait.Worker`: runs decorated functions on the messages of queues and shared subscriptions.

Begin with `app`, which has the `Worker` and its decorators. `runner` runs the handlers that they register.
"""
