"""The pages. Each is a pure function of what was read from the managers."""
