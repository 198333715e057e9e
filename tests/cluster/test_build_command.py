"""`swarmctl image build` and `stack deploy` with a real builder: on a node, through a manager, and over ssh."""

import os
import subprocess
from pathlib import Path

from tests.support.lab import SWARMCTL, TestLab
from tests.support.openssh import openssh

DOCKERFILE = """
FROM web AS work
COPY --from=extra word /out/
COPY code /out/
RUN --mount=type=secret,id=token --mount=type=ssh,required \\
    test -S "$SSH_AUTH_SOCK" && wc -c </run/secrets/token >/out/length && grep -w db /etc/hosts >/out/host
FROM scratch
COPY --from=work /out /
"""
COMPOSE = """
services:
  first:
    build: &shared
      context: .
      dockerfile_inline: |
        FROM base
        RUN --mount=type=secret,id=token test "$$(cat /based /run/secrets/token)" = sesame
      additional_contexts: {base: "service:base"}
      secrets: [token]
      no_cache: true
    deploy: {replicas: 0}
  second: {build: *shared, deploy: {replicas: 0}}
  base: {build: {dockerfile_inline: "FROM web\\nRUN touch /based"}, deploy: {replicas: 0}}
secrets:
  token: {file: token}
"""


def test_a_remote_user_builds_with_files_secrets_and_an_ssh_agent(lab: TestLab, tmp_path: Path) -> None:
    project = tmp_path / "project"
    (project / "extra").mkdir(parents=True)
    for name, text in {"Dockerfile": DOCKERFILE, "code": "one", "extra/word": "more"}.items():
        (project / name).write_text(text)
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", project / "key"], check=True)
    relayed = lab.outside(tmp_path / "ann", "m2")
    words = "image build --secret id=token,env=TOKEN --ssh default=key --build-context extra=extra"
    words += " --add-host db:10.0.0.1 -o out ."
    with openssh() as login:
        over_ssh = login.environment | {"SWARM_HOST": f"ssh://root@shop{lab.host('m1').run_directory}"}
        for environment, code in ((relayed, "one"), (relayed, "two"), (over_ssh, "six")):
            (project / "code").write_text(code)
            os.utime(project / "code", (0, 0))
            done = subprocess.run(
                [SWARMCTL, *words.split()], cwd=project, env={**environment, "TOKEN": "sesame"}, capture_output=True, text=True,
                timeout=120, check=False,
            )  # fmt: skip
            assert (done.returncode, done.stdout) == (0, ""), done.stderr
            found = {path.name: path.read_text().split() for path in (project / "out").iterdir()}
            assert found == {"code": [code], "word": ["more"], "length": ["6"], "host": ["10.0.0.1", "db"]}


def test_a_stack_builds_each_image_once_and_in_order(lab: TestLab, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / "token").write_text("sesame")
    try:
        said = lab.swarmctl("stack", "deploy", "--detach", "-c", str(tmp_path / "compose.yaml"), "built", timeout=180)
        assert [line for line in said.splitlines() if "Building" in line] == [
            "Building built-base",
            "Building built-first",
        ]
        assert set(lab.services()) == {"built_base", "built_first", "built_second"}
        assert "token" not in lab.swarmctl("secret", "ls")
    finally:
        lab.run("stack", "rm", "built")
