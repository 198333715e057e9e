"""The mesh: WireGuard tunnels between all nodes, which carry the encrypted networks (docs/encryption.md)."""
