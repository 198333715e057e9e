"""Serves the agents' sessions: sends assignments, collects task statuses, and decides which nodes are alive.

A *session* is an agent's gRPC stream to a manager. A node's *assignments* are the tasks, networks and other objects that
its agent must hold.

Begin with `dispatcher`, which connects the store, the sessions and the leader. `service` builds it, and `session_service` is
its gRPC side. `assignments/` computes the assignments, `sessions/` has the state and queues of sessions, `leader/` runs only
on the leader, and `relay/` connects a follower to it. `reads/` lets the API query agents through their sessions.
The map in `orchestrator` shows what it may import. It never imports `orchestrator.features`.
"""
