"""The guide to releases shows what the commands really print."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.lab import SWARMCTL, TestLab, temporary_lab
from tests.support.labs.data_guide import PASSWORD, RESTORE, UPGRADE
from tests.support.manual import block_of
from tests.support.transcripts import Page, in_lab
from tests.support.waiting import eventually

RELEASING, APPROVAL = "docs/guides/releasing.md", "Approve a push"
FILE = """
x-app: &app {{image: web, entrypoint: [sh, -c], stop_signal: KILL}}
services:
  db:
    <<: *app
    command:
      - |
        mkdir -p /site/cgi-bin; cd /site; touch /data/schema; ln -s /data/schema .
        printf '#!/bin/sh\\necho; echo $$QUERY_STRING >/data/schema\\n' >cgi-bin/migrate; chmod +x cgi-bin/migrate
        exec httpd -f -p 5432
    volumes: ["data:/data"]
  migrate:
    <<: *app
    command: ["until wget -qO- db:5432/cgi-bin/migrate?{schema}; do sleep 1; done"]
    depends_on: [db]
  web:
    <<: *app
    command: ["{start}; exec httpd -f -h /etc -p 80"]
    environment: {{VERSION: "{version}", SCHEMA: "{schema}"}}
    configs: [{{source: smoke-test, target: /smoke-test, mode: 0755}}, {{source: page, target: /etc/index.html}}]
    working_dir: /
    x-domains: ["shop.localhost,port=80"]
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    deploy: {{replicas: 2}}
configs:
  page: {{content: Welcome}}
  smoke-test:
    content: |
      #!/bin/sh
      test "$$(wget -qO- db:5432/schema)" = "$$SCHEMA" || {{ echo 'column "name" does not exist'; exit 1; }}
volumes:
  data: {{x-copies: 1}}
"""
CRASH = "echo KeyError: MAIL_SERVER; exit 1"


def test_the_guide_shows_the_real_output(provide_web_image: Callable[[TestLab], None], tmp_path: Path) -> None:
    def write(version: int, *, start: str = "true", schema: int = 1, policy: str = "") -> None:
        (tmp_path / "compose.yaml").write_text(FILE.format(version=version, start=start, schema=schema) + policy)

    with temporary_lab(3, 0) as lab:
        provide_web_image(lab)
        shell, policy = in_lab(lab.name, tmp_path), block_of(f"{RELEASING}#rehearse-a-release")
        page = Page(RELEASING, shell, without=(RESTORE, PASSWORD, UPGRADE, APPROVAL))
        write(1)
        lab.swarmctl("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "shop", timeout=300)
        write(2)
        page.example()
        write(3, start=CRASH)
        page.example(7)
        page.example()  # the history
        page.example()  # the rollback
        write(4, policy=policy)
        page.example()
        write(5, schema=2, policy=policy)
        page.example(7)
        page.example()
        page.example(10)
        eventually(lambda: "later writes" in " ".join(lab.run("status").stdout.split()), timeout=60, period=1)
        eventually(lambda: len(lab.services()) == 3, timeout=60, period=1)  # the clone is gone
        commands = " ".join(page.example().split()).partition("later writes: swarmctl ")[2]
        lab.shell(commands.replace("swarmctl ", f"{SWARMCTL} "))
        lab.wait_running("shop_web", 2)
        assert page.is_done()


def test_a_request_waits_for_approval(tmp_path: Path) -> None:
    file = "services: {{web: {{image: base, command: [sleep, {}], stop_signal: KILL}}}}"
    with temporary_lab(1, 0, with_registry=False) as lab, ThreadPoolExecutor(1) as thread:
        shell = in_lab(lab.name, tmp_path)
        lab.import_busybox("base", "sleep")
        (tmp_path / "compose.yaml").write_text(file.format("1d"))
        assert shell("swarmctl stack deploy shop").returncode == 0
        (tmp_path / "compose.yaml").write_text(file.format("2d"))
        deployed = thread.submit(shell, "swarmctl stack deploy --rehearse shop")
        eventually(lambda: len(lab.services()) > 1, timeout=120)  # the rehearsal has begun
        lab.swarmctl("service", "update", "--detach", "--env-add", "DEBUG=1", "shop_web")
        assert deployed.result().returncode
        page = Page(RELEASING, shell, only=[APPROVAL])
        page.example()
        page.example()
        assert page.is_done() and "2d" in lab.swarmctl("service", "inspect", "shop_web")
