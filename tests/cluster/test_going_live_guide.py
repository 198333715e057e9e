"""The guide to going live shows what its commands really print, from step 2 on. It runs with its changes for a lab.

Small stand-ins replace the shop and PostgreSQL. `test_data_guides.py` runs the page's file with the real ones, and
`servers/test_going_live.py` runs step 1.
"""

import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from tests.support import production
from tests.support.gitea import PASSWORD, USER, gitea
from tests.support.lab import TestLab, temporary_lab
from tests.support.manual import block_of
from tests.support.programs import program
from tests.support.sops import new_age_key
from tests.support.transcripts import Page, in_lab
from tests.support.waiting import eventually

GUIDE, GIT = "docs/guides/going-live.md", "Optional: release each push"
FILE = block_of(f"{GUIDE}#3-describe-the-application")
STAND_INS = {
    "shop/app/Dockerfile": "FROM base\nCOPY --chmod=755 gunicorn python3 /bin/\nCOPY index.html /www/\n",
    "shop/app/gunicorn": "#!/bin/sh\nexec httpd -f -p 8000 -h /www\n",
    "shop/app/python3": "#!/bin/sh\n",
    "shop/app/index.html": "Welcome\n",
    "postgres/Dockerfile": "FROM base\nCOPY --chmod=755 pg_isready /bin/\nEXPOSE 5432\nSTOPSIGNAL KILL\n"
    'CMD ["httpd", "-f", "-p", "5432"]\n',
    "postgres/pg_isready": "#!/bin/sh\n",
}


def prepare(lab: TestLab, directory: Path) -> dict[str, str]:
    """Provides what the guide's text asks for. The project is in `shop`. Returns the test's words for those of the page."""
    backups = directory / "backups"
    settings = production.settings(DOMAIN="shop.localhost", BACKUPS=f"{backups}/shop")
    for name, text in {**STAND_INS, "shop/.env": settings, "vault.txt": "RESTIC_PASSWORD=sesame\n"}.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    for name in ("shop", "swarm"):
        (backups / name).mkdir(parents=True)
    lab.import_busybox("base", "sh", "httpd")
    lab.swarmctl("image", "build", "--quiet", "--tag", production.POSTGRES, str(directory / "postgres"), timeout=300)
    return {
        "s3:https://s3.example.com": str(backups),
        "shop.example.com": "shop.localhost",
        "~/vault.txt": str(directory / "vault.txt"),
    }


@contextmanager
def chat(address: str) -> Iterator[str]:
    """Yields the URL of a server that accepts all messages."""

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(204)
            self.end_headers()

    with HTTPServer((address, 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://{address}:{server.server_port}"
        finally:
            server.shutdown()


def test_the_steps_show_the_real_output(tmp_path: Path) -> None:
    file = tmp_path / "shop/compose.yaml"
    with temporary_lab(3, 0, with_registry=False) as lab, chat(lab.layout.gateway) as url:
        own = prepare(lab, tmp_path) | {"https://chat.example.com": url}
        page = Page(GUIDE, in_lab(lab.name, file.parent), own, without=("1. Create the swarm", GIT))
        page.example()  # the swarm's backups
        file.write_text(FILE.replace("volumes: [", "volume: [", 1))
        page.example(2)
        file.write_text(FILE)
        page.example()
        eventually(lambda: "valid" in lab.swarmctl("route", "ls"))
        page.example()

        uploads = lab.running("shop_web")[0].node
        assert lab.running("shop_db")[0].node == uploads
        page.own |= {"--without server2": f"--without {uploads}"}
        page.example()

        def has_copies() -> bool:
            effects = lab.json("status", "--without", uploads)["forecasts"][0]["effects"]
            return all(each["outcome"] == "loses-data" for each in effects if each["type"] == "volume")

        eventually(has_copies, timeout=300, period=2)
        page.example()
        page.example()  # a backup
        page.example()  # its proof
        eventually(lambda: "rehearsal" not in str(lab.services()) and lab.swarmctl("status"), timeout=120, period=1)
        page.example()
        page.example()  # notifications
        assert page.is_done()


def test_the_steps_for_git_show_the_real_output(tmp_path: Path) -> None:
    project = tmp_path / "shop"
    with temporary_lab(1, 0, with_registry=False) as lab, gitea(lab.layout.gateway) as server:
        repository = server.repository("shop")
        own = prepare(lab, tmp_path) | {
            "sops encrypt": f"{program('sops', 'sops')} encrypt",
            "YOUR_KEY": new_age_key(tmp_path / "key"),
            "git@git.example.com:acme/shop.git": repository.ssh_url,
        }
        (project / "compose.yaml").write_text(FILE.replace("x-copies:", "# x-copies:"))
        shell = in_lab(lab.name, project, GIT_SSL_CAINFO=str(server.ca_file))
        origin = repository.https_url.replace("//", f"//{USER}:{PASSWORD}@")
        for line in (
            f"git init --initial-branch=main && git remote add origin {origin}",
            *(
                f"git config {each}"
                for each in ("user.name Ann", "user.email ann@example.test", "push.default current")
            ),
            "swarmctl secret create shop-backups ../vault.txt && swarmctl stack deploy shop",
        ):
            assert shell(line).returncode == 0, line
        page = Page(GUIDE, shell, own, only=[GIT])
        page.example()  # the team
        lab.swarmctl("team", "update", "--allow-add", f"egress={lab.layout.gateway}", "shop")
        key = re.findall(r"ssh-ed25519 \S+", page.example())[0]
        page.example(10)
        repository.add_deploy_key(key)
        page.example()
        assert page.is_done()
        assert "DB_PASSWORD=ENC[" in shell("git show origin/main:.env").stdout
        assert lab.swarmctl("exec", "shop_web", "sh", "-c", "echo $PGPASSWORD") == "change-me\n"
