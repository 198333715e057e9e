"""The soak in a lab: releases, requests and writes under mixed faults of real processes.

`plan` turns a seed into rounds, and `rounds` plays them: it starts operations on the stacks of `projects`, injects `faults`
while they run, and heals. `clients`, `observing` and `usage` record what happens, as the values in `facts`. `judging` finds
the violations in them, without I/O. `run` owns the lab and the output, and `evidence` keeps what explains a failure.
"""
