"""Findings about the way from a visitor to a service: proxies, addresses, certificates and errors. Begin with `proxies`."""
