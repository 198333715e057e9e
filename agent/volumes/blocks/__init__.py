"""Copies only the changed blocks of large files, such as those of a database.

The kernel reports each write to a disk (`trace`). A file's extents show which writes belong to that file (`changes`).
The volume's primary node sends the changed blocks (`patches`). The receiving node writes them into an older version of
the file that no copy uses any more (`spares`).
"""
