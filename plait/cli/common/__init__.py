"""Options, output and connection handling shared by the commands.

Begin with `session`, which connects, runs a command and turns errors into exit codes. `options` declares the
global flags, `server` chooses the broker, and `output` prints tables and JSON.
"""
