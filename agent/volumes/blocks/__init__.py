"""Copies only the changed blocks of large files, such as those of a database.

The kernel reports each write to a disk (`trace`), and a file's extents say which of them concern it (`changes`). The primary
node sends these blocks (`patches`). The receiver writes them into a spare version of the file (`spares`).
"""
