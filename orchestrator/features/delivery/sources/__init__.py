"""Deploys stacks from the Git repositories that they follow. A followed repository is the stack's *source*.

`follower` is the leader's loop, and `deployments` decides which commits to deploy. The loop starts a process in a `sandbox`
for each poll and each deployment. The polling process has the repository's credentials, and only fetches. The deploying
process has the checkout and a client certificate, and runs `stack deploy`. `orchestrator.core.teams.sources` defines the
rights of that certificate.
"""
