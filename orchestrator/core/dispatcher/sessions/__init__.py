"""The state of this manager's sessions: outgoing messages (`outbox`, `send_queue`, `settings`) and incoming reports
(`reports`, `statuses`, `leader_link`). Begin with `session`.

It may import `assignments` and `liveness`, but not `leader` or `relay`.
"""
