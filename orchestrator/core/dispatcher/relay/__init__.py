"""Relays the reports of a follower's sessions to the leader: `client` runs on the follower, `server` on the leader.

It may import the rest of the dispatcher except `service` and `session_service`.
"""
