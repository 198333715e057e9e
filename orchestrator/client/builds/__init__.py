"""The client's side of a build (`builds.proto`), on blocking gRPC.

    solving       makes the call, and responds to the node's requests
    directories   lists and reads the files of a context

The node parses the Dockerfile. The client gives it only what the user offered for this build.
"""
