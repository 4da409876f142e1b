"""Field tables of the Kafka APIs, one module per API family."""
