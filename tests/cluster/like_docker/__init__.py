"""Holds our answers to Docker's, in a swarm with every kind of object."""
