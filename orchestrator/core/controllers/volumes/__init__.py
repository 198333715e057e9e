"""Controllers for volumes: their primary nodes, copies and backups. They build on `scheduler.volumes`.

Begin with `primaries`, which decides the primary node of a volume. `copies` chooses the nodes for its copies, and `backups`
decides when a backup is due."""
