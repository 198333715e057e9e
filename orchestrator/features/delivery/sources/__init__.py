"""Deploys stacks from the Git repositories that they follow. A followed repository is the stack's *source*.

`follower` is the leader's loop, and `deployments` has its decisions. The loop starts a process in a `sandbox` for each poll
and each deployment. The polling process has the repository's credentials and runs only Git. The deploying process has the
files and a client certificate, and runs `stack deploy`. `orchestrator.core.teams.sources` says what that certificate may
do.
"""
