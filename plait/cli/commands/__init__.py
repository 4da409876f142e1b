"""The subcommands of `plait`.

cyclopts derives a command's flags from its function's signature, and its help from the docstring. A command is
either a coroutine under `@connected`, which passes it a client, or a function that checks its arguments and then
calls `with_client`. `namespace` is a short example.
"""
