"""The HTTP listener: health checks, metrics, the web console and its JSON API."""
