"""A node's agent in the test's process, and the fakes of its host."""
