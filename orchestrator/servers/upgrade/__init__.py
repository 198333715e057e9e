"""`swarm upgrade`: takes the hosts of a swarm to a new version over ssh, or back.

`plan` decides from the state of the swarm and its hosts, and `settings` changes the
swarm's spec; all three are pure. `host` has the steps on one server, and `rollout` runs them in order. The client keeps no
state: a repeated command plans anew.
"""
