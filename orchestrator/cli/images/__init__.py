"""What the commands for images share: transfers, credentials, lookups, the choice of nodes, and publishing."""
