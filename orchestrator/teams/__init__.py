"""What the members of teams may see and write. Pure.

`settings` lists the allowed settings, `admission` judges specs and changes by them and by what the team owns, `images` and
`builds` do so for images, and `sight` hides the things of others. `swarm.identity.authorization` lists the methods that
members may call, and `orchestrator.api.members` checks their requests.
"""
