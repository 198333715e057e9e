"""The seeds of the random histories."""

import os

SEEDS = (
    [int(os.environ["SWARM_SEED"])] if "SWARM_SEED" in os.environ else range(int(os.environ.get("SWARM_SEEDS", "40")))
)
