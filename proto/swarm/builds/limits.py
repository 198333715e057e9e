"""The limits of builds. Nodes enforce them, and clients check some before they send anything."""

MAX_CONTEXT_BYTES = 4 << 30
MAX_DOCKERFILE_BYTES = 1 << 20
MAX_SECRET_BYTES = 500 << 10  # as in Docker
DEPLOY_TIMEOUT = 3600.0  # seconds in which a deployment uses an image that it has built; it may build others first
