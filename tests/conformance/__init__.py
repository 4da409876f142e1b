"""scripts/conformance: the test suites of other brokers' clients, run on Plait and on the real broker."""
