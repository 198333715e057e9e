"""The requests that both engines get, and the known differences between their responses."""
