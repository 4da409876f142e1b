"""The `plait` command-line interface.

Begin with `app`, which lists the commands and imports each on first use. They are in `commands`, and reach a
broker through the SDK. `common` has their shared options, connection handling and output.
"""
