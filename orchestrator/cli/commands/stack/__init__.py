"""`swarmctl stack` and `swarmctl import`.

`orchestrator.stacks` decides. These modules read the user's files (`files`) and the swarm (`current`), build (`images`), send
the release (`submitting`) and show it (`following`). If a stack is too large for a release, they execute
the plan themselves (`target`).
"""
