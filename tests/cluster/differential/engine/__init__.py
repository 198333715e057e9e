"""Sends the same requests to our Engine API and to a real Docker 26, and compares the responses."""
