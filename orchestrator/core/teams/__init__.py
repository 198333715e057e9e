"""What the members of teams may see and write. Pure.

`admission` judges specs and changes by the allowed `settings` and by their `references` to things of others. `images` and
`builds` do so for images, `obstacles` words the refusals, and `sight` hides the things of others.
`swarm.identity.authorization` lists the methods that
members may call, and `orchestrator.api.members` checks their requests.
"""
