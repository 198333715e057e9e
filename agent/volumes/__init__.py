"""The volumes of a node, their versions and leases, and the copies that it keeps for other nodes. Start at `store`.

May import `agent.host`, `agent.runtime` and `agent.session`. docs/guides/volumes.md describes the model.
"""
