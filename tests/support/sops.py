"""Runs the real `sops` and `age-keygen`."""

import subprocess
from pathlib import Path

from tests.support.programs import program


def new_age_key(path: Path) -> str:
    """Writes the private key, and returns the public one."""
    path.parent.mkdir(parents=True, exist_ok=True)
    subprocess.run([program("age-keygen", "age"), "-o", path], capture_output=True, check=True, timeout=60)
    return path.read_text().partition("public key: ")[2].split()[0]


def sops(*arguments: str | Path, key_file: Path | str = "") -> bytes:
    environment = {"SOPS_AGE_KEY_FILE": str(key_file), "HOME": "/nonexistent"}
    command = [program("sops", "sops"), *arguments]
    done = subprocess.run(command, env=environment, cwd="/", capture_output=True, check=False, timeout=60)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


def encrypt(path: Path, content: str | bytes, recipient: str, *options: str) -> Path:
    """Writes the encrypted file. Its name decides the format."""
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    sops("--encrypt", "--age", recipient, "--in-place", *options, path)
    return path
