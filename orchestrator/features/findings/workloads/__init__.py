"""Findings about services, their tasks and their images. Begin with `services`."""
