"""Compares our behaviour with that of a real Docker 26."""
