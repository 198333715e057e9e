"""Where the official images of PostgreSQL keep their data, by the Dockerfiles in github.com/docker-library/postgres."""

NEW_LAYOUT = 18  # the first major version with a directory of its own inside the volume


def volume(version: int) -> str:
    """The image's VOLUME. Only a volume at exactly this path keeps the data."""
    return "/var/lib/postgresql" if version >= NEW_LAYOUT else "/var/lib/postgresql/data"


def settings(version: int) -> str:
    """Lines for the Dockerfile of a stand-in. The official images start as root, and then change to this user."""
    data = f"{volume(version)}/{version}/docker" if version >= NEW_LAYOUT else volume(version)
    return f"ENV PGDATA={data}\nVOLUME {volume(version)}\nEXPOSE 5432\nSTOPSIGNAL SIGINT\nUSER postgres"
