"""Notifies a webhook when a problem of the swarm appears, and when it is resolved.

A *finding* is a problem that `swarmctl status` shows. A *notice* is the stored record of a problem that the webhook was
told of. The leader compares the findings with the notices. Differences that persist become one message, and then the
notices are updated. So a new leader repeats nothing, and after a failure the next message reports the current state.

`settling` decides what to report, `messages` writes the JSON, `webhook` sends it, and `notifier` connects them. This
package reads `orchestrator.features.findings` and the store, and must not import `orchestrator.api`.
"""
