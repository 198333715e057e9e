"""Decides when backups are made, and when they are read to check for damage. Pure. Begin with `schedule`."""
