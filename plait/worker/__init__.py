"""`plait.Worker`: runs decorated functions on the messages of queues and shared subscriptions.

Begin with `app`, which has the `Worker` and its decorators. `service` is one run of it, with a `runner` for each
handler. A runner gives each message a slot, the `processor` makes an attempt at it, and `outcomes` settles it.
`executors` run an attempt on the event loop, in `threads` or in the `pool` of processes.
"""
