"""The native protocol, version 1: framing, requests and responses.

client                                broker
  HELLO            ──────────────>
                   <──────────────    WELCOME
  PUBLISH, FETCH.. ──────────────>    pipelined; responses may arrive out of order
                   <──────────────    OK | LONG_OK | ERROR, with the request's correlation id
                   <──────────────    DELIVER, CONSUMER_GONE, pushed with correlation id 0
"""
