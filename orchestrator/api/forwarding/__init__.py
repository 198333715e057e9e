"""Forwards calls to the leader, and keeps the connections to peers. It imports nothing else of `api`."""
