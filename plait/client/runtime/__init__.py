"""Event loop primitives that work on both asyncio and trio."""
