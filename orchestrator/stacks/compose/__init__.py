"""Reads Compose files.

`loading` turns the text of files into a model, and `converting` turns a model into specs for the managers.
Both are pure: they read only through functions that the caller passes.
"""
