"""`./dev test`: runs the gate, its quick part, the extended part, or shards.

* `shards` names the shards, and `plugin` decides in pytest which part each test belongs to.
* `stages` runs a part as one or more pytest processes.
* `results` keeps what they found, by commit. `summary` prints it.
"""
