"""The async client. Import its public names from `plait`."""
