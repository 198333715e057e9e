"""Compares the bytes of copies with those of their volumes, so that damage is found whatever caused it.

`sender` is the primary node's side of a comparison, and `receiver` that of the node with the copy. `leftovers` compares what a
move or failover has left behind. `schedule` runs them one at a time. None of them takes a file's time, the list of a round or
the trace of the disk as a sign that a file is right.
"""
