"""Range sets, run-length maps and other containers.

They store consecutive offsets as one item, so that their size does not grow with a backlog. Begin with `ranges.py`
for sets of offsets, and `run_map.py` for maps. Large containers are split into blocks, and slow operations are
generators (`Steps`) that yield between chunks, so that nothing blocks the event loop for long.
"""
