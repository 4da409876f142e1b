"""Times everyday operations on Plait and on the real broker, with the same client code.

Only `__main__` runs in the checkout's environment. The other modules run in the benchmark's own, from this folder.
"""
