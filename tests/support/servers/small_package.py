"""A Debian package with three files."""

import io
from pathlib import PurePosixPath

from orchestrator.servers.package import deb

FIELDS = {"Package": "swarmctl", "Version": "26.101.5+py313.0123abcd", "Architecture": "arm64", "Description": "a\n b"}


def small_package(**changes: str) -> bytes:
    stream = io.BytesIO()
    files = {"usr/bin/a": b"#!/bin/sh\n", "usr/bin/b": PurePosixPath("a"), f"usr/share/{'é' * 90}": b"odd"}
    deb.write(stream, {**FIELDS, **changes}, {}, files, 1_700_000_000)
    return stream.getvalue()
