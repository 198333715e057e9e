"""`swarmctl stack` and `swarmctl import`.

`orchestrator.stacks` decides. These modules read the user's files (`files`) and the swarm (`present`), execute the plan
(`execution`), and print.
"""
