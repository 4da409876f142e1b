"""What all protocol gateways share: the listener, connection I/O, buffers and limits."""
