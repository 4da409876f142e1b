"""Tools that generate and check the documentation."""
