"""Decides when backups are made and read back. Pure. Begin with `schedule`."""
