"""Serves the agents' sessions: sends assignments, collects task statuses, and decides which nodes are alive.

Begin with `dispatcher`, which connects the store, the sessions and the leader. `service` builds it, and `session_service` is
its gRPC side.
`assignments/` computes what each node holds, `sessions/` has the state and queues of sessions, `leader/` runs only on the
leader, and `relay/` connects a follower to it. `reads/` lets the API ask agents through their sessions.
The map in `orchestrator` shows what it may import. It never imports `delivery`, `https` or `findings`.
"""
