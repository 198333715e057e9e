"""Findings about volumes, their copies, their backups and their plugins. Begin with `volumes`."""
