"""What the requests of all checks have in common, whatever their protocol."""

MAX_RESPONSE = 64 << 10  # bytes that are read
USER_AGENT = "swarm-check"
