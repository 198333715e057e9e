"""What the members of teams may see and write. Pure.

`admission` checks specs and changes. It uses `settings` for the allowed fields, and `references` for the objects that a
spec names. `images` and `builds` check images, `obstacles` builds the errors, and `visibility` hides the objects of other
owners. `sources`, `pushes` and `push_images` limit the rights of deployments from Git. `authors` limits the rights of
release checks, which are commands that test a new version of a stack.

`swarm.identity.authorization` lists the methods that members may call, and `orchestrator.api.members` checks their
requests.
"""
