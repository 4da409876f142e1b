"""`plait top`: its figures, and their display on a terminal.

The command, in `plait.cli.commands.top`, polls the broker's overview: a row of counters for each queue, topic and
subscription. `figures` turns two successive overviews into rates, and filters, sorts and sums the rows; it does no
I/O. `screen` draws the rows that fit the terminal, and handles keys. Begin with `figures`.
"""
