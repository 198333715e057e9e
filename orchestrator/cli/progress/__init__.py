"""Waits for a change of a service and shows its progress.

`wait` reads the managers' stream, `tracker` summarizes it, and `display` draws it. It imports no commands.
"""
