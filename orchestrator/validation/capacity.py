"""How many objects of some kinds a swarm may have. `status` warns before a limit is reached (`findings.cluster.limits`)."""

MAX_LOGINS = 128
MAX_PLUGINS = 16
MAX_SOURCES = 100  # of each team, and outside the teams
