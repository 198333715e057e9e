"""Waits for a change of a service and shows its progress.

`wait` reads the managers' stream, `tracker` summarizes it, and `display` draws it. `last_lines` shows the log of a
failed task. It imports no commands.
"""
