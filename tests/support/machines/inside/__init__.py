"""Programs that run inside a machine, with the Python of the installed package. They have no pytest."""
