"""The syntax of Dockerfiles. Pure.

`parsing.parse` splits a file into stages and instructions, with `reading` for its lines. `expansion` fills in variables.
"""
