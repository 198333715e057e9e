"""The data plane and the mesh of one node, on a fake kernel and in virtual time."""
