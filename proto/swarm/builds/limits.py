"""The limits of builds that clients check before they send anything. Nodes check them again."""

MAX_DOCKERFILE_BYTES = 1 << 20
MAX_SECRET_BYTES = 500 << 10  # as in Docker
