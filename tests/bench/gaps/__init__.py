"""What gaps in the network and dead hosts cost.

* `table`: runs the parts, and prints their rows. `scenarios`: what they measure.
* `swarms`: our swarm and Docker's, with links that can be made bad. `clients`: their visitors.
"""
