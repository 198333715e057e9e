"""A member's login, from the invitation through rotations of the CA to the removal."""

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from swarm.basics.names import ENROLMENT_PORT
from swarm.identity.tls_chain import shown_chain

from tests.support.lab import TestLab, temporary_lab
from tests.support.laptop import TIMEOUT, Laptop
from tests.support.programs import program
from tests.support.waiting import eventually

pytestmark = pytest.mark.cluster


def test_a_login_survives_new_cas_and_ends_with_its_user(
    provide_web_image: Callable[[TestLab], None], tmp_path: Path
) -> None:
    ann, job, socket = Laptop(tmp_path / "ann"), Laptop(tmp_path / "job"), tmp_path / "api"
    with temporary_lab(1, 0) as lab:
        provide_web_image(lab)
        lab.swarmctl("team", "create", "--network", "default", "shop")
        lab.swarmctl("service", "create", "--name", "shop-web", "web")
        ann("user", "login", lab.swarmctl("user", "invite", "-q", "ann", "--team", "shop"))
        token = lab.swarmctl("user", "token", "ci", "--team", "shop")

        for _ in range(2):
            lab.swarmctl("swarm", "ca", "--rotate")
        eventually(lambda: len(shown_chain(lab.host("m1").address, ENROLMENT_PORT)) == 2)  # no former CA
        assert "shop-web" in ann("service", "ls")
        job("user", "login", "-", stdin=token)

        with (
            ann.running("docker-api", f"--socket={socket}") as api,
            ann.running("exec", "-i", "shop-web", "cat") as cat,
        ):
            assert "DOCKER_HOST" in api.stdout.readline()
            docker = [program("docker"), f"--host=unix://{socket}", "service", "ls"]
            assert b"shop-web" in subprocess.check_output(docker, timeout=TIMEOUT)
            print("hello", file=cat.stdin, flush=True)
            assert cat.stdout.readline() == "hello\n"
            lab.swarmctl("user", "rm", "ann")
            assert cat.wait(TIMEOUT) and "has ended" in cat.stdout.read()
            assert b"has ended" in subprocess.run(docker, capture_output=True, timeout=TIMEOUT, check=False).stderr
