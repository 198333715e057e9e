"""Standalone containers: those that users run on this node, and that managers do not know.

* `containers`: creates and finds them, and adopts those of an earlier agent process.
* `controller`: one of them, with its record (`records`) and its restart policy (`restarts`).
* `launch`: what they add to the engine's start sequence. `changes`: update, commit, connect and disconnect.
* `names`, `links`, `validation`, `attach`: what only standalone containers have.

It starts and stops containers only through `agent.containers`, and does not import `agent.tasks`.

They are described by a `TaskSpec`, as tasks are. A message of their own would repeat fifty fields and their translation.
"""
