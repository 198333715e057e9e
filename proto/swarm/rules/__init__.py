"""The rules of the protocol, which managers and agents must apply alike, such as causes and versions of volumes. Pure."""
