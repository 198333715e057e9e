"""Compares the checksums of each volume with those of its copies on other nodes, to find corrupted files.

`sender` runs on the node that uses the volume (its primary node), and `receiver` on the node with the copy. `leftovers`
compares the old contents that a move or failover has left behind. `schedule` runs one comparison at a time. None of
them trusts a file's mtime, a file list or the kernel's trace of writes as proof that a file is right.
"""
