"""`swarmctl volume`: declarations and removal (`volumes`), replication (`copies`), backup and restore (`backups`)."""
