"""Clones of stacks, stacks that expire, and rehearsals. All state is stored, so any leader continues the work.

A clone is an isolated stack that starts with the data of another stack. A rehearsal tries a release on a clone.

`settings` checks and stores a deployment's options for these features, and `volumes` plans which volumes a clone gets.
`rehearsals`, `removal` and `images` decide the next steps, and `keeping` takes them on the leader.
`orchestrator.stacks.isolation` has the rules that isolate a clone.
"""
