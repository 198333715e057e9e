"""What clients and nodes both need for builds.

`dockerfile` parses Dockerfiles, `patterns` chooses files, and `urls` recognizes remote sources.
"""
