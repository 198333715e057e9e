"""How long the loss of a host disturbs the swarm. A failure within these times is not blamed on a release."""

HOST_LOSS_DETECTION_TIME = 60.0  # seconds for which a lost host may cause problems before it is marked down
HOST_LOSS_RECOVERY_TIME = 120.0  # seconds after the loss of a host in which its tasks are still being replaced
