"""Protocol gateways, which translate client protocols into calls to the broker facade."""
