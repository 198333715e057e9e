"""Notifies a webhook when a problem of the swarm appears, and when it is resolved.

The leader compares the findings with the notices in the store (`notifications` of the cluster and of each team): the problems
that the receiver knows of. Differences that persist become one message, and then the notices are updated.
So a new leader repeats nothing, and after a failure the next message reports the current state.
`settling` decides, `messages` writes, `webhook` sends, and `notifier` connects them.
It reads `orchestrator.features.findings` and the store, and must not import `orchestrator.api`.
"""
