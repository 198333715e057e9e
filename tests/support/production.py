"""A project made from compose-examples/production, and stand-ins for the images that it gets from Docker Hub."""

import re
import shutil
import tempfile
from pathlib import Path

from tests.support import postgres
from tests.support.examples import DEBIAN, EXAMPLES, debian_image
from tests.support.lab import TestLab
from tests.support.sops import encrypt

EXAMPLE = EXAMPLES / "production"
POSTGRES = "postgres:15"
# The files of its build context.
POSTGRES_STAND_IN = {
    "postgres-server": (EXAMPLES / "base/postgres-server").read_text().replace(" --no-sync", ""),
    "Dockerfile": f"""
FROM {DEBIAN}
COPY postgres-server /
ENV PATH=/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin
{postgres.settings(15)}
CMD ["sh", "/postgres-server"]
""",
}
S3_LOGIN = {"AWS_ACCESS_KEY_ID": "ann", "AWS_SECRET_ACCESS_KEY": "umbrellas"}  # of `tests.support.s3`


def add_base_images(lab: TestLab) -> None:
    lab.swarmctl("image", "import", "--quiet", str(debian_image()), DEBIAN, timeout=600)
    with tempfile.TemporaryDirectory() as context:
        for name, text in POSTGRES_STAND_IN.items():
            Path(context, name).write_text(text)
        lab.swarmctl("image", "build", "--quiet", "--tag", POSTGRES, context, timeout=600)


def copy_project(directory: Path) -> None:
    shutil.copytree(EXAMPLE, directory, dirs_exist_ok=True)


def use_standbys(project: Path, s3_authority: Path) -> None:
    """Replaces the plain PostgreSQL with postgres-ha, which trusts this certificate."""
    shutil.copy(s3_authority, project / "postgres-ha/ca.pem")
    trust = "services: {postgres: {volumes: ['./ca.pem:/etc/ssl/certs/ca-certificates.crt:ro']}}\n"
    (project / "changes.yaml").write_text(trust)
    edit(project / "standbys.yaml", "[postgres-ha/compose.yaml]", "[{path: [postgres-ha/compose.yaml, changes.yaml]}]")
    edit(project / "compose.yaml", "[postgres.yaml]", "[standbys.yaml]")


def edit(file: Path, old: str, new: str) -> None:
    assert old in file.read_text(), f"{file} lacks {old}"
    file.write_text(file.read_text().replace(old, new))


def settings(**values: str) -> str:
    """The example's `.env` with these values."""
    text = (EXAMPLE / ".env").read_text()
    for name, value in (S3_LOGIN | values).items():
        text, count = re.subn(f"^{name}=.*", f"{name}={value}", text, flags=re.MULTILINE)
        assert count == 1, name
    return text


def encrypt_settings(project: Path, text: str, team_key: str) -> None:
    encrypt(project / ".env", text, team_key, "--encrypted-regex", "PASSWORD|KEY")


def backup_secret(text: str) -> str:
    """The lines of the settings that the secret `shop-backups` holds."""
    return "".join(re.findall(r"^(?:RESTIC|AWS).*\n", text, re.MULTILINE))
