"""Controllers for volumes: their primary nodes, copies and backups. They build on `scheduler.volumes`."""
