"""The soak in a lab: a judge outside the swarm, which compares what the swarm says with what its users get.

* `plan` turns a seed into rounds, and `rounds` plays them. `run` owns the lab and the output.
* `shop` sets up compose-examples/production, and `actions` has what its team does. `operations` changes the small stacks
  of `projects` and `album`. `faults` breaks hosts meanwhile, `maintenance` replaces them, and `advice` follows `status`.
* `clients`, `observing` and `usage` record what happens, as the values in `facts`. `evidence` keeps what explains a failure.
* `rules` has the seven rules, and `promises` their table. `judging` has the checks of the small stacks and of the daemons.
  These three do no I/O.
"""
