"""The installed product, and its documentation."""
