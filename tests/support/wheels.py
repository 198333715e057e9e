"""Small wheels, for tests that change a lock."""

import hashlib
import zipfile
from pathlib import Path


def write_wheel(
    directory: Path, name: str, version: str, files: dict[str, str], tag: str = "py3-none-any"
) -> tuple[Path, str]:
    """Returns the file, and its line for a lock."""
    path = directory / f"{name}-{version}-{tag}.whl"
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr(
            f"{name}-{version}.dist-info/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        )
        archive.writestr(f"{name}-{version}.dist-info/WHEEL", f"Wheel-Version: 1.0\nTag: {tag}\n")
        for member, text in files.items():
            archive.writestr(member, text)
    return path, f"{name}=={version} --hash=sha256:{hashlib.sha256(path.read_bytes()).hexdigest()}"
