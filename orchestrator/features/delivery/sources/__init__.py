"""Deploys stacks from the Git repositories that they follow.

`follower` is the leader's loop, and `deployments` has its decisions. For each poll and each deployment it starts a process in
a `sandbox`. The first has the repository's credentials and runs only Git. The second has the files and a certificate, and
runs `stack deploy`. `orchestrator.core.teams.sources` says what that certificate may do.
"""
