"""Builds the same Dockerfiles here and with a real Docker 26, and compares the images."""
