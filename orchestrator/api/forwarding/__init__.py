"""Forwards calls to the leader, and keeps the connections to peers.

Begin with `forwarder`. It imports nothing else of `api`."""
