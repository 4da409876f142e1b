"""The HTTP listener: health checks, metrics, the web console and its JSON API.

`server` accepts connections, and `routes` dispatches their requests by path: begin there. `api` is the JSON
API, `assets` serves the console's files, and `history` samples the figures for its charts.
"""
