"""Good and bad releases of compose-examples/django under load. Its Compose file has no update settings."""

import shutil
from dataclasses import dataclass
from pathlib import Path

import yaml

from tests.support.examples import base_image
from tests.support.https.load import load
from tests.support.https.site import Site
from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.example_clients import SOURCE, customer
from tests.support.waiting import eventually

DOWNTIME = "service shop_web will be down for a moment"
# A file of the application, and the code that is appended to it.
GOOD = "wsgi.py", ""
SLOW = "wsgi.py", "import time; time.sleep(15)"
CRASHES = "wsgi.py", "import missing_module"
NEVER_LISTENS = "wsgi.py", "import time; time.sleep(3600)"
ANSWERS_500 = "urls.py", "urlpatterns = [path('', lambda request: HttpResponse('wrong version', status=500))]"
BAD_MIGRATION = (
    "migrations/0002_bad.py",
    "from django.db import migrations\n"
    "class Migration(migrations.Migration):\n"
    "    dependencies = [('shop', '0001_initial')]\n"
    "    operations = [migrations.RunSQL('DROP TABLE missing_table')]",
)


@dataclass
class Shop:
    lab: TestLab
    site: Site
    directory: Path
    serving: str = ""

    def release(self, name: str, change: tuple[str, str], *, fails_with: str = "", uploads: bool = False) -> str:
        """Deploys, checks that the whole stack runs the last good release, and returns the output."""
        project = shutil.copytree(SOURCE, self.directory / name)
        for file, code in (("settings.py", f"RELEASE = {name!r}"), change):
            with (project / "shop" / file).open("a") as source:
                print(code, file=source)
        if uploads:
            compose = yaml.safe_load((project / "compose.yaml").read_text())
            compose["services"]["web"]["volumes"], compose["volumes"]["uploads"] = ["uploads:/uploads"], None
            (project / "compose.yaml").write_text(yaml.safe_dump(compose))
        done = self.lab.run("stack", "deploy", "-c", str(project / "compose.yaml"), "shop", timeout=400)
        said = done.stdout + done.stderr
        print(f"release {name}:", said, sep="\n")
        assert done.returncode == (7 if fails_with else 0) and fails_with in said, said
        assert (DOWNTIME in said) == uploads, said
        self.serving = self.serving if fails_with else name
        eventually(self._runs_one_release, timeout=120, period=1)
        return said

    def _runs_one_release(self) -> bool:
        page = self.site.request("/", b"").body.decode()
        assert f"Shop, release {self.serving}<" in page and f"shipped by release {self.serving}." in page
        assert self.site.request("/static/shop.css").status == 200
        assert [len(self.lab.running(name)) for name in ("shop_web", "shop_worker")] == [1, 1]
        return True


def test_a_release_works_or_changes_nothing(tmp_path: Path) -> None:
    assert "deploy:" not in (SOURCE / "compose.yaml").read_text()
    archive = base_image()
    with temporary_lab(1, 1, with_registry=False) as lab:
        lab.swarmctl("image", "import", "--quiet", str(archive), "examples", timeout=180)
        shop = Shop(lab, Site("django.localhost", lab.host("m1").address), tmp_path)
        shop.release("first", GOOD)
        untouched = {name: lab.running(name)[0].id for name in ("shop_db", "shop_redis", "shop_nginx")}

        with load(shop.site, clients=[customer] * 2) as requests:
            shop.release("good", GOOD)
            assert "waiting for port 8000" in shop.release("slow", SLOW)
            shop.release("crashes", CRASHES, fails_with="missing_module")
            shop.release("deaf", NEVER_LISTENS, fails_with="not ready after 60 s")
            shop.release("unmigrated", BAD_MIGRATION, fails_with="missing_table")
            assert not requests.lost
            shop.release("wrong", ANSWERS_500, fails_with="5xx responses")
        assert all("wrong version" in loss.reason for loss in requests.lost), requests.lost

        assert "order: start-first" not in shop.release("uploads", GOOD, uploads=True)
        shop.release("uploads-crash", CRASHES, fails_with="missing_module", uploads=True)
        assert {name: lab.running(name)[0].id for name in untouched} == untouched
