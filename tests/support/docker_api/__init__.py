"""Clients and requests for our implementation of Docker's API."""
