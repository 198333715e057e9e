"""Stacks follow the repositories of a real Gitea."""

import json
import re
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright

from tests.support.chromium import CHROMIUM
from tests.support.gitea import PASSWORD, Gitea, gitea
from tests.support.https.lab import ARGUMENTS, HttpsLab
from tests.support.https.load import keep_alive, load, new_connections, slow
from tests.support.https.site import Site
from tests.support.https.visitor import Visitor, enable_console, invitation_link
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.labs.following import COMPOSE, CONSOLE, DOCKERFILE, LONG, application, follow, status_of, wait_for
from tests.support.labs.teams import member_of
from tests.support.sops import encrypt
from tests.support.waiting import eventually

CRASHING = """
services:
  web: {build: ., command: [/bin/busybox, "false"], deploy: {update_config: {monitor: 1m}}}
"""


@pytest.fixture(scope="module")
def swarm() -> Iterator[TestLab]:
    with temporary_lab(1, 0, with_registry=False) as lab:
        isolate(lab, "m1")
        lab.import_busybox("base", "busybox")
        yield lab


@pytest.fixture(scope="module")
def server(swarm: TestLab) -> Iterator[Gitea]:
    with gitea(swarm.layout.gateway, {CONSOLE: swarm.host("m1").address}) as running:
        yield running


def version(lab: TestLab, stack: str) -> str:
    return lab.swarmctl("exec", f"{stack}_web", "/bin/busybox", "cat", "/version")


def outcomes(lab: TestLab, stack: str) -> list[str]:
    return lab.swarmctl("stack", "history", "--format", "{{.Outcome}}", stack).splitlines()


def test_pushes_are_released_and_a_bad_one_is_never_retried(swarm: TestLab, server: Gitea, thorough: bool) -> None:
    repository = application(server, "shop", "app")
    first = follow(swarm, repository, "--path=app", "--interval=5s")
    assert first.returncode == 0 and "Building shop-web" in first.stdout, first
    database = swarm.running("shop_db")

    with_files = COMPOSE.replace("build: .", "build: ., configs: [site], secrets: [key], volumes: ['rows:/rows']")
    with_files += "configs: {site: {file: version}}\nsecrets: {key: {file: version}}\nvolumes: {rows: }\n"
    good = repository.push({"app/version": "B", "app/compose.yaml": with_files})
    wait_for(swarm, "shop", good, "served")
    assert (version(swarm, "shop"), swarm.running("shop_db")) == ("B", database)
    assert re.search(f"git:shop +current +{good[:7]}", swarm.swarmctl("stack", "history", "shop"))

    crashing = CRASHING.replace("build: .", "build: ., volumes: ['rows:/rows']") + "volumes: {rows: }\n"
    bad = repository.push({"app/version": "C", "app/compose.yaml": crashing})
    wait_for(swarm, "shop", bad, "rolled-back")
    assert "rolled back before" in swarm.refused("source", "sync", "shop")[1]
    eventually(lambda: outcomes(swarm, "shop") == ["current", "rolled back", "served", "served"], timeout=LONG)
    assert f"commit {bad[:7]} rolled back" in swarm.run("status").stdout
    if thorough:
        elsewhere = repository.push({"README": "outside the path"})
        eventually(lambda: status_of(swarm, "shop")["head"] == elsewhere, timeout=LONG)
        wait_for(swarm, "shop", bad, "rolled-back")

        repository.git("reset", "--hard", good)
        forced = repository.push({"app/version": "D"})
        wait_for(swarm, "shop", forced, "served")
        swarm.swarmctl("service", "scale", "shop_db=2")
        assert re.search("Drift:.*db", swarm.swarmctl("source", "show", "shop"))
        swarm.swarmctl("source", "sync", "shop", timeout=LONG)
        assert re.search("Drift:.*none", swarm.swarmctl("source", "show", "shop"))

        swarm.swarmctl("stack", "rollback", "--to=2", "shop")
        assert "is paused" in swarm.refused("source", "sync", "shop")[1]
        swarm.swarmctl("source", "resume", "shop")
        assert "rolled back before" in swarm.refused("source", "sync", "shop")[1]
    assert version(swarm, "shop") == "B"
    swarm.swarmctl("stack", "rm", "shop")
    assert "shop" not in swarm.swarmctl("source", "ls")


def test_a_member_follows_over_ssh_with_the_rights_of_the_team(swarm: TestLab, server: Gitea, tmp_path: Path) -> None:
    ann, repository = member_of(swarm, "blog", tmp_path), application(server, "blog")
    assert "belongs to no team" in ann.run(f"stack follow {repository.ssh_url} other", fails=True)
    assert "write it as https://" in ann.run(f"stack follow file://{repository.directory} blog", fails=True)
    (public_key,) = re.findall("ssh-ed25519 .*", ann.run(f"stack follow {repository.ssh_url} --interval=1h"))

    place = f"{server.address}:{server.ssh_port}"
    swarm.swarmctl("team", "update", f"--deny-add={server.address}/24", "blog")
    assert f"may not connect to {place}" in ann.run("source sync blog", fails=True)
    swarm.swarmctl("team", "update", f"--allow-add=egress={place}", "blog")
    assert "refuses the ssh key" in ann.run("source sync blog", fails=True)
    assert "refuses the ssh key" in ann.run("status", fails=True)
    repository.add_deploy_key(public_key)
    assert "is served" in ann.run("source sync blog")
    listed = subprocess.run(["ssh-keygen", "-lf", server.directory / "host_key"], capture_output=True, check=True)
    assert listed.stdout.split()[1].decode() in ann.run("source show blog")
    assert "PRIVATE" not in swarm.swarmctl("source", "inspect", "blog")

    encrypt(repository.directory / "password", "hush", ann.run("team key blog").strip())
    secret = "secrets: {password: {file: password}}\n"
    repository.push({"compose.yaml": COMPOSE.replace("build: .", "build: ., secrets: [password]") + secret})
    ann.run("source sync blog")
    assert ann.run("exec blog_web /bin/busybox cat /run/secrets/password") == "hush"

    repository.push({"compose.yaml": COMPOSE.replace("build: .", f"build: ., volumes: ['{tmp_path}:/host']")})
    assert "team blog may not use bind-mount" in ann.run("source sync blog", fails=True)

    (known := tmp_path / "known_hosts").write_text(f"[{server.address}]:{server.ssh_port} {public_key}\n")
    assert "not the pinned one" in ann.run(f"stack follow {repository.ssh_url} --known-hosts={known}", fails=True)

    swarm.swarmctl("user", "rm", "of-blog")
    swarm.swarmctl("team", "rm", "blog")
    assert "team has changed" in swarm.refused("source", "sync", "blog")[1]
    assert (version(swarm, "blog"), outcomes(swarm, "blog")) == ("A", ["current", "served"])
    swarm.swarmctl("stack", "rm", "blog")


def test_files_read_nothing_of_the_manager(swarm: TestLab, server: Gitea) -> None:
    """All hosts of a lab see this machine's files, and every user may read the directory that stands for the manager's."""
    repository = application(server, "wiki")
    assert follow(swarm, repository, "--env=GIVEN=given").returncode == 0

    def refusal(more: str, service: str = "") -> str:
        repository.push({"compose.yaml": COMPOSE.replace("build: .", f"build: .{service}") + more})
        return swarm.refused("source", "sync", "wiki")[1]

    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        Path(name).chmod(0o755)
        private = Path(name, "private.env")
        private.write_text("PRIVATE=yes\n")
        Path(name, "compose.yaml").write_text("services: {}\n")
        (repository.directory / "link").symlink_to(private)
        for arguments in (("init",), ("add", "."), ("commit", "--message=Private")):
            repository.git("-C", name, *arguments)
        repository.git("-c", "protocol.file.allow=always", "submodule", "add", name, "module")

        assert 'the submodule "module" is at an unsupported URL' in " ".join(refusal("").split())
        repository.git("config", "--file=.gitmodules", "submodule.module.update", "none")

        missing = "does not exist|[Nn]o such file|not found"
        assert re.search(missing, refusal("", f", env_file: {private}"))
        assert re.search(missing, refusal(f"include: [{name}/compose.yaml]\n"))
        for file in ("link", "module/private.env", ".git/config", "/tmp/key", "/proc/self/environ", "/dev/stdin"):
            assert re.search(missing, refusal(f"secrets: {{s: {{file: {file}}}}}\n", ", secrets: [s]")), file
        assert f"--allow bind-mount={name}" in refusal("", f", volumes: ['{name}:/host']")
    assert outcomes(swarm, "wiki") == ["current"]

    variables = ", environment: [GIVEN, PYTHONPATH, USER, SWARM_LAB, LANG, TERM]"
    repository.push({"compose.yaml": COMPOSE.replace("build: .", f"build: .{variables}")})
    swarm.swarmctl("source", "sync", "wiki", timeout=LONG)
    assert swarm.services()["wiki_web"]["service"]["spec"]["task"]["container"]["env"] == ["GIVEN=given"]
    assert PASSWORD not in swarm.swarmctl("source", "inspect", "wiki") + swarm.swarmctl("audit", "--format=json")
    swarm.swarmctl("stack", "rm", "wiki")


def test_the_first_commit_waits_for_the_things_of_another_stack(swarm: TestLab, server: Gitea) -> None:
    bank, repository = application(server, "bank"), application(server, "news")
    with_key = COMPOSE.replace("build: .", "build: ., secrets: [key]")
    bank.push({"compose.yaml": with_key + "secrets: {key: {file: version}}\n"})
    assert (own := follow(swarm, bank)).returncode == 0, own

    repository.push({"compose.yaml": with_key + "secrets: {key: {external: true, name: bank_key}}\n"})
    held = follow(swarm, repository)
    assert held.returncode == 10 and '"bank_key"' in held.stderr and "stack approve news 1" in held.stderr, held
    assert "news_web" not in swarm.services() and "bank_key" in swarm.run("status").stdout
    assert re.search("1 .* waiting", swarm.swarmctl("stack", "history", "--requests", "news"))
    swarm.swarmctl("stack", "approve", "news", "1", timeout=LONG)
    repository.push({"version": "B"})
    swarm.swarmctl("source", "sync", "news", timeout=LONG)
    assert version(swarm, "news") == "B"

    repository.push({"Dockerfile": "FROM bank-web\n"})
    assert "--allow image=docker.io/library/bank-web" in swarm.refused("source", "sync", "news")[1]
    repository.push({"Dockerfile": DOCKERFILE, "compose.yaml": "services: {web: {build: ., image: bank-web}}\n"})
    assert "may not replace the image" in swarm.refused("source", "sync", "news")[1]
    swarm.swarmctl("stack", "rm", "news")
    swarm.swarmctl("stack", "rm", "bank")


def test_a_commit_is_rehearsed_on_a_clone_of_the_data(swarm: TestLab, server: Gitea) -> None:
    def push(name: str, migration: str, volume: str = "crm_rows") -> None:
        job = {"image": "base", "command": ["/bin/busybox", "sh", "-c", migration], "volumes": ["rows:/rows"]}
        web = {"build": ".", "command": ["/bin/busybox", "sleep", "1d"], "volumes": ["rows:/rows"]}
        after = {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}, "stop_signal": "SIGKILL"}
        quick = {"deploy": {"update_config": {"monitor": "300ms"}, "rollback_config": {"monitor": "300ms"}}}
        compose = {"services": {"migrate": job, "web": web | after | quick}, "volumes": {"rows": {"name": volume}}}
        compose["x-release"] = {"rehearse": True, "checks": {"web": "/bin/busybox test -s /rows/log"}}
        repository.push({"compose.yaml": json.dumps(compose), "version": name})

    def state() -> tuple[str, str]:
        return version(swarm, "crm"), swarm.swarmctl("exec", "crm_web", "/bin/busybox", "cat", "/rows/log")

    repository = application(server, "crm")
    push("A", "echo A >> /rows/log")
    assert (first := follow(swarm, repository)).returncode == 0, first

    push("B", "echo B >> /rows/log; ! /bin/busybox grep -q A /rows/log")  # it fails only on the real rows
    failed = swarm.run("source", "sync", "crm", timeout=LONG)
    assert failed.returncode == 7 and "in the rehearsal" in failed.stderr, failed
    assert state() == ("A", "A\n") and "failed to deploy" in swarm.run("status").stdout

    push("C", "echo C >> /rows/log")
    assert "The rehearsal has passed" in swarm.swarmctl("source", "sync", "crm", timeout=LONG)
    assert (state(), outcomes(swarm, "crm")) == (("C", "A\nC\n"), ["current", "served"])

    push("D", "echo D >> /rows/log", volume="crm_other")
    assert "swarmctl stack approve crm 4" in swarm.refused("source", "sync", "crm")[1]
    assert "stack approve crm 4" in " ".join(swarm.run("status").stdout.split()) and state() == ("C", "A\nC\n")
    assert "The rehearsal has passed" in swarm.swarmctl("stack", "approve", "crm", "4", timeout=LONG)
    assert state() == ("D", "D\n")
    swarm.swarmctl("stack", "rm", "crm")


def test_a_build_has_a_memory_limit(swarm: TestLab, server: Gitea) -> None:
    repository = application(server, "heavy")
    hungry = ["/bin/busybox", "dd", "if=/dev/zero", "of=/dev/null", "bs=100M", "count=1"]
    repository.push({"Dockerfile": f"{DOCKERFILE}RUN {json.dumps(hungry)}\n"})
    failed = follow(swarm, repository, "--build-memory=32m")
    assert failed.returncode == 10 and "memory" in failed.stderr, failed
    assert "failed to deploy" in swarm.run("status").stdout and "RUN" in swarm.swarmctl("source", "logs", "heavy")
    assert "is served" in swarm.swarmctl("source", "update", "heavy", "--build-memory=1g", timeout=LONG)
    swarm.swarmctl("stack", "rm", "heavy")


def test_a_build_waits_for_the_one_before_it(swarm: TestLab, server: Gitea) -> None:
    first, second = application(server, "first"), application(server, "second")
    endless = first.push({"Dockerfile": DOCKERFILE + 'RUN ["/bin/busybox", "sleep", "1d"]\n'})
    assert follow(swarm, first, "--detach").returncode == 0
    wait_for(swarm, "first", endless, "building")
    commit = second.push({"version": "B"})
    assert follow(swarm, second, "--detach").returncode == 0
    wait_for(swarm, "second", commit, "queued")
    swarm.swarmctl("source", "pause", "first")
    wait_for(swarm, "second", commit, "served")
    swarm.swarmctl("stack", "rm", "first", "second")


def test_the_console_shows_what_a_stack_follows_and_pauses_it(swarm: TestLab, server: Gitea) -> None:
    enable_console(swarm, CONSOLE)
    repository = application(server, "docs")
    assert follow(swarm, repository, "--interval=5s").returncode == 0
    flags = [
        "--no-sandbox",
        "--no-proxy-server",
        f"--host-resolver-rules=MAP *.test {swarm.host('m1').address}, MAP * ~NOTFOUND",
    ]
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=flags)
        page = browser.new_context(ignore_https_errors=True).new_page()
        page.set_default_timeout(LONG * 1000)

        def shows(text: str) -> None:
            expect(page.get_by_text(text).first).to_be_visible(timeout=LONG * 1000)

        def confirm(action: str) -> None:
            page.get_by_role("button", name=action).click()
            shows(f"{action} for docs?")
            page.locator("main form button").last.click()

        page.goto(invitation_link(swarm, "eve", "--admin"))
        page.get_by_role("button").click()
        shows("Log out")
        page.goto(f"https://{CONSOLE}/stack?name=docs")
        swarm.swarmctl("service", "scale", "docs_db=2")
        shows("Changed since the last release: db. The next deployment from Git restores the settings")
        step = 'RUN ["/bin/busybox", "sh", "-c", "echo \'<i>step\'-$((1+1)); /bin/busybox sleep 1d"]\n'
        commit = repository.push({"Dockerfile": DOCKERFILE + step}, "Add a <b>step</b>")
        shows("Add a <b>step</b>")
        shows(commit[:7])
        shows("<i>step-2")

        confirm("Pause following")
        shows("Resume following")
        step = 'RUN ["/bin/busybox", "sh", "-c", "/bin/busybox seq 99; /bin/busybox ls /missing"]\n'
        broken = repository.push({"Dockerfile": DOCKERFILE + step}, "Break it")
        assert "is paused" in swarm.refused("source", "sync", "docs")[1]
        confirm("Resume following")
        wait_for(swarm, "docs", broken, "failed")
        shows("Break it")
        shows("failed with exit code 1")
        page.locator("#source-log").scroll_into_view_if_needed()
        expect(page.get_by_text("/missing: No such file").last).to_be_in_viewport(timeout=LONG * 1000)
        page.get_by_role("button", name="Remove…").click()
        shows("Following its repository or images ends")
    swarm.swarmctl("stack", "rm", "docs")


def test_a_webhook_releases_a_push_under_load(provide_web_image: Callable[[TestLab], None]) -> None:
    def compose(release: str) -> dict[str, str]:
        web = {
            "image": "web",
            "command": ARGUMENTS[ARGUMENTS.index("web") + 1 :],
            "environment": {"RELEASE": release},
            "volumes": [f"{path}:{path}:ro" for path in mounted],
            "stop_signal": "SIGTERM",
            "x-domains": ["shop.example.test,port=80"],
            "deploy": {"replicas": 2, "update_config": {"monitor": "300ms"}},
        }
        return {"compose.yaml": json.dumps({"services": {"web": web}})}

    mounted = re.findall("source=([^,]+)", " ".join(ARGUMENTS))
    with temporary_lab(1, 0) as lab:
        provide_web_image(lab)
        enable_console(lab, CONSOLE)
        console = Site(CONSOLE, lab.host("m1").address)
        with gitea(lab.layout.gateway, {CONSOLE: console.address}) as server:
            repository = server.repository("shop")
            repository.push(compose("A"))
            first = follow(lab, repository, *(f"--allow=bind-mount={path}:ro" for path in mounted))
            assert first.returncode == 0, first
            url = lab.swarmctl("source", "webhook", "shop").strip()
            repository.add_webhook(url)
            with load(HttpsLab(lab).site("shop.example.test"), clients=(keep_alive, slow, new_connections)) as requests:
                commit = repository.push(compose("B"), "Say <b>B</b>")
                wait_for(lab, "shop", commit, "served")
                requests.wait()
            assert not requests.lost

            admin = Visitor(console.address)
            admin.log_in(invitation_link(lab, "ann", "--admin"))
            page = admin.open(f"https://{CONSOLE}/stack?name=shop").body.decode()
            assert all(part in page for part in (commit[:7], "Say &lt;b&gt;B", "Updating service shop_web", "Pause"))

            lab.swarmctl("source", "pause", "shop")
            later, path = repository.push(compose("C")), url.removeprefix(f"https://{CONSOLE}")
            assert (console.request(path, bytes(1 << 20)).status, console.request(f"{path}x", b"").status) == (202, 404)
            assert status_of(lab, "shop")["head"] == commit
            lab.swarmctl("source", "resume", "shop")
            wait_for(lab, "shop", later, "served")

        tasks = lab.running("shop_web")
        assert "connection refused" in lab.refused("source", "sync", "shop")[1]
        assert f"cannot read {repository.https_url}" in lab.run("status").stdout
        assert lab.running("shop_web") == tasks


def test_the_next_leader_finishes_a_deployment() -> None:
    with temporary_lab(3, 0, with_registry=False) as lab, gitea(lab.layout.gateway) as server:
        isolate(lab, "m1", "m2", "m3")
        repository = application(server, "shop")
        compose = COMPOSE.rpartition("  db:")[0]
        step = 'RUN ["/bin/busybox", "sh", "-c", "echo began-$((1+1)); /bin/busybox sleep 10"]\n'
        commit = repository.push({"compose.yaml": compose, "Dockerfile": DOCKERFILE + step})
        assert follow(lab, repository, "--detach").returncode == 0
        eventually(lambda: "began-2" in status_of(lab, "shop").get("log", ""), timeout=LONG)
        lab.kill_manager(lab.leader())
        wait_for(lab, "shop", commit, "served")
        assert status_of(lab, "shop")["deployments"][1]["state"].lower() == "interrupted"

        commit = repository.push({"compose.yaml": compose.replace("1d", "2d").replace("300ms", "15s")})
        lab.swarmctl("source", "sync", "--detach", "shop")
        wait_for(lab, "shop", commit, "releasing")
        eventually(lab.managers_reachable)
        lab.kill_manager(lab.leader())
        wait_for(lab, "shop", commit, "served")
        assert outcomes(lab, "shop") == ["current", "served"]
