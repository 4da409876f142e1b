"""What the broker checks and loads before it starts, and how it says that it is ready. Begin with `plan`."""
