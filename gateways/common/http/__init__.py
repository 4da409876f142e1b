"""An HTTP/1.1 server on the shared listener. Subclass `server.HttpListener` and implement `handle`."""
