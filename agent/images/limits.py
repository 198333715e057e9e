"""Limits that both `swarmd` and the sandbox for uploaded archives (`confined`) enforce."""

MAX_CONTEXT_BYTES = 4 << 30
