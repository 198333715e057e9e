"""`stack deploy`, `history` and `rollback` against the real API and controllers, with a node whose tasks start at once."""

import io
import json
from unittest.mock import Mock

import pytest
from swarm.basics.errors import Conflict, InvalidArgument, NotFound, ResourceExhausted
from swarm.basics.names import STACK_LABEL
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.builds_pb2 import BuildResult

from orchestrator.cli import main
from orchestrator.cli.commands.stack import empty_volumes, following
from orchestrator.cli.commands.stack import images as stack_images
from orchestrator.cli.commands.stack.following import Follower
from orchestrator.cli.progress.flags import WaitFlags
from orchestrator.cli.progress.tracker import Tracker
from orchestrator.client.caller import Caller
from orchestrator.core.queries import stopping_tasks
from orchestrator.core.store import Create, SetTaskStatus, kinds
from tests.support.cli.releases import COMPOSE, SECOND, Swarm, swarm
from tests.support.managers.api import DIGEST, web

__all__ = ["swarm"]

SUBNET = "{ipam: {config: [{subnet: 10.9.0.0/24}]}}"


def test_a_failed_release_names_its_cause_and_changes_nothing(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    printed = swarm.deploy(SECOND.replace("web:1", "bad"), code=7)
    assert printed.count("Error:") == 1 and "back: s_web.1: it is bad" in printed and "runs release 1 again" in printed
    for line in ("service rollback -q s_web", "service rollback -q s_worker", "stack rollback -q s"):
        assert "; --to chooses" in swarm.run(line)
    assert swarm.deploy(COMPOSE).splitlines() == ["Service s_worker is up to date", "Service s_web is up to date"]
    assert swarm.history()[:2] == ["3|current|back to 1", "2|rolled back|web, worker, config site"]
    assert f"app:2@{DIGEST[7:14]}" in swarm.run("stack history s")
    assert "app:1@" in swarm.run("stack history s").splitlines()[1]
    assert "no earlier successful release" in swarm.run("stack rollback s", 10), "a second call goes further back"
    assert "has not succeeded" in swarm.run("stack rollback --to 2 s", 10)
    assert "has no release 9" in swarm.run("stack rollback --to 9 s", 3)


@pytest.mark.slow
def test_a_finishing_worker_shows_its_deadline_and_hides_no_other_service(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stopping_tasks, "LONG_STOP", 0.0)
    compose = COMPOSE.replace("configs: [site]", "stop_grace_period: 10m")
    swarm.deploy(compose.replace("app:1", "busy"))
    printed = swarm.deploy(compose.replace("web:1", "web:2"), "--wait-timeout 3s", code=7)
    waits = "the old task of s_worker.1 on host1 has finished its work (at most 10m, until "
    assert printed.index(waits) < printed.index("Service s_web converged") < printed.rindex(waits)
    for line in ("service ps s_worker", "stack ps s"):
        assert "is finishing its work (at most 10m, until " in swarm.run(line)


@pytest.mark.slow
def test_the_only_changed_service_is_announced_once(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stopping_tasks, "LONG_STOP", 0.0)
    swarm.deploy(COMPOSE.replace("app:1", "busy"), "")
    printed = swarm.deploy(COMPOSE, "--wait-timeout 2s", code=7)
    assert "has finished its work" in printed and printed.count("Waiting for service") == 1


@pytest.mark.slow
def test_an_automatic_rollback_names_the_worker_that_it_waits_for(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stopping_tasks, "LONG_STOP", 0.0)
    monkeypatch.setattr(following, "STOP_POLL", 0.3)
    compose = COMPOSE.replace("configs: [site]", "stop_grace_period: 10m")
    swarm.deploy(compose.replace("app:1", "busy"))
    printed = swarm.deploy(compose.replace("web:1", "bad"), "--wait-timeout 3s", code=7)
    assert (
        printed.partition("rolls back")[2].count("s_worker.1 on host1 is finishing its work (at most 10m, until ") == 1
    )


@pytest.mark.slow
def test_a_dry_run_of_a_rollback_shows_its_steps_and_changes_nothing(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    swarm.deploy(SECOND.replace("configs: {", "  extra: {image: 'app:1', deploy: *quick}\nconfigs: {"))
    index = swarm.api.snapshot.index
    assert swarm.run("stack rollback --dry-run s").splitlines()[:5] == [
        "Stack s would roll back to release 1:",
        "  Updating config s_site",
        "  Service s_web is up to date",
        "  Updating service s_worker",
        "  Removing service s_extra",
    ]
    assert swarm.api.snapshot.index == index
    assert len(swarm.history()) == 2


DATABASE = """\
services:
  db: {image: 'db:1', volumes: ['data:/data'], deploy: {update_config: {monitor: 1ms}}}
volumes: {data: {}, date: {}}
"""


@pytest.mark.slow
def test_a_renamed_service_gets_its_volume_only_with_prune_and_left_over_services_are_named(swarm: Swarm) -> None:
    swarm.deploy(DATABASE)
    assert "s_db stays, although the files do not name it; --prune removes it" in swarm.deploy(COMPOSE)
    renamed = DATABASE.replace("  db:", "  postgres:")
    assert "--prune stops it first" in swarm.deploy(renamed, code=4)
    lines = swarm.deploy(renamed, "-q --prune").splitlines()
    assert lines.index("Removing service s_db") < lines.index("Creating service s_postgres")


def test_a_terminal_is_asked_before_a_path_gets_an_empty_volume(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    swarm.deploy(DATABASE)
    misspelt = DATABASE.replace("'data:", "'date:")
    with monkeypatch.context() as terminal:
        terminal.setattr(empty_volumes, "sys", Mock())
        terminal.setattr("sys.stdin", io.StringIO("n\n"))
        assert (
            "s_db would get the empty volume s_date at /data, but its data is in s_data.\nDeploy anyway?"
            in swarm.deploy(misspelt, code=1)
        )
        assert len(swarm.history()) == 1
        assert "Deploy anyway?" not in swarm.deploy(misspelt, "-q --yes")
    assert "s_db no longer gets the volume s_date at /data" in swarm.deploy(DATABASE, "-q --yes")
    renamed = misspelt.replace("  db:", "  postgres:")
    assert "s_postgres no longer gets the volume s_data at /data" in swarm.deploy(renamed, "-q --prune --yes")


def test_init_containers_are_retried(swarm: Swarm) -> None:
    pod = "{initContainers: [{name: init, image: 'app:1'}], containers: [{name: web, image: 'web:1'}]}"
    swarm.deploy(f"{{apiVersion: v1, kind: Pod, metadata: {{name: web}}, spec: {pod}}}", "-d")
    assert swarm.api.snapshot.services.by_name("s_web").spec.retries_steps


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("services: {web: {image: x, mem_limit: 1m}}", "give at least 4 MiB"),
        ("services: {a: {image: x, x-domains: [a.test]}, b: {image: x, x-domains: [a.test]}}", "a.test"),
        ("services: {a: {image: x}}\nnetworks: {n: {ipam: {config: [{subnet: 10.0.0.0/31}]}}}", "subnet"),
        ("services: {a: {image: x}}\nsecrets: {key: {content: ''}}", "is empty"),
        ("services: {a: {image: x}}\nx-release: {allow-egress: [example.com]}", "is not a destination"),
        ("services: {a: {image: x}}\nx-release: {allow-egress: ['10.0.0.9:0']}", "is not a destination"),
        ("services: {a: {image: x}}\nx-release: {allow-egress: ['host:80']}", "the host's address"),
        (f"services: {{a: {{image: x}}}}\nx-release: {{allow-egress: {['all'] * 33}}}", "at most 32"),
        (f"services: {{a: {{image: x}}}}\nx-release: {{checks: {{a: {'x' * 20_000}}}}}", "too long"),
        ("services: {a: {image: x}}\nx-release: {prove-backups: '0 0 31 2 *'}", "schedule"),
        ("services: {a: {image: x}}\nx-release: {prove-backups: '@daily'}", "has backups"),
        ("services: {a: {image: x, cap_add: [NET_ADMINS]}}", "not a capability"),
        ("services: {a: {image: x, sysctls: {vm.swappiness: 1}}}", "cannot set the sysctl"),
        ("services: {a: {image: x, x-domains: [a.test]}, b: {image: x, ports: ['80:80']}}", "port 80/tcp"),
        (
            "services: {a: {image: x, ports: ['81:80']}, b: {image: x, ports: [{target: 1, published: 81, mode: host}]}}",
            "port 81/tcp",
        ),
        ("services: {a: {image: x, networks: {n: {ipv4_address: 10.9.0.2}}}}\nnetworks: {n: {}}", "with a subnet"),
        (
            f"services: {{a: {{image: x, networks: {{n: {{ipv4_address: 10.8.0.2}}}}}}}}\nnetworks: {{n: {SUBNET}}}",
            "10.8.0.2",
        ),
        (
            f"services: {{a: {{image: x, networks: {{n: {{ipv4_address: 10.9.0.1}}}}}}}}\nnetworks: {{n: {SUBNET}}}",
            "10.9.0.1",
        ),
        (
            f"services: {{a: &a {{image: x, networks: {{n: {{ipv4_address: 10.9.0.2}}}}}}, b: *a}}\nnetworks: {{n: {SUBNET}}}",
            "10.9.0.2",
        ),
        (f"services: {{a: {{image: x, networks: [m, n]}}}}\nnetworks: {{m: {SUBNET}, n: {SUBNET}}}", "overlaps"),
        (
            "services: {a: {image: x, scale: 2, volumes: ['v:/v']}}\nvolumes: {v: {labels: [swarm.single-writer=true]}}",
            "single writer",
        ),
        ("services: {a: {image: x, volumes: ['v:/v']}}\nvolumes: {v: {name: a/b, x-copies: 1}}", "a/b"),
        ("services: {a: {image: x, secrets: [k]}}\nsecrets: {k: {name: 'a b', content: c}}", "a b"),
        ("services: {a: {image: x, deploy: {labels: {swarm.domain: 'a b'}}}}", "a b"),
        ("services: {a: {image: x}, A: {image: x}}", "lower case"),
        ("services: {a: {image: x, depends_on: [b]}, b: {image: x, depends_on: [a]}}", "depends on itself"),
        ("services: {a: {image: 'X Y'}}", "X Y"),
    ],
    ids=lambda text: text[-50:],
)
def test_config_and_diff_refuse_what_deploy_refuses_in_any_swarm(
    swarm: Swarm, capsys: pytest.CaptureFixture[str], text: str, error: str
) -> None:
    swarm.file.write_text(text)
    for command in ("deploy", "config", "diff"):
        code = main.run(["-H", swarm.served.host, "stack", command, "-c", str(swarm.file), "s"])
        printed = capsys.readouterr()
        refusals = printed.err if code else "".join(line for line in printed.out.splitlines() if "Refused: " in line)
        assert error in refusals and (code or command == "diff"), (command, printed)


@pytest.mark.parametrize("text", ["services: {a: {image: x, profiles: [debug]}}", "volumes: {data: {}}"])
def test_only_deploy_refuses_files_without_active_services(swarm: Swarm, text: str) -> None:
    assert "nothing to deploy" in swarm.deploy(text, code=2)
    for command in ("config", "diff"):
        assert "nothing to deploy" in swarm.run(f"stack {command} -c {swarm.file} s")


def test_a_forgotten_profile_gets_a_warning_even_if_a_config_is_left(swarm: Swarm) -> None:
    assert "--profile" in swarm.deploy("services: {a: {image: x, profiles: [debug]}}\nconfigs: {c: {content: x}}")


def test_config_only_warns_of_a_volume_that_may_have_got_its_backups_by_a_command(swarm: Swarm) -> None:
    text = "services: {a: {image: x, volumes: ['v:/v']}}\nvolumes: {v: {}}\nx-release: {prove-backups: '@daily'}"
    assert "has backups" in swarm.deploy(text, code=10)
    assert 'Refused: no volume of stack "s" has backups' in swarm.run(f"stack diff -c {swarm.file} s")
    assert "has backups" in swarm.run(f"stack config -c {swarm.file} s")


def test_config_needs_no_external_objects(swarm: Swarm) -> None:
    swarm.file.write_text("services: {a: {image: x, secrets: [key]}}\nsecrets: {key: {external: true}}")
    assert "external: true" in swarm.run(f"stack config -c {swarm.file} s")


def test_large_labels_of_files_count_towards_the_size_of_a_release(swarm: Swarm) -> None:
    configs = ", ".join(f"c{number}: {{content: x, labels: {{a: {'x' * 30_000}}}}}" for number in range(18))
    text = COMPOSE.replace("configs: {site", f"configs: {{{configs}, site")
    text = text.replace("[site]", f"[site, {', '.join(f'c{number}' for number in range(18))}]")
    assert "so it gets no history" in swarm.deploy(text)


def acting(action: str) -> str:
    return COMPOSE.replace("monitor: 1ms", f"monitor: 1ms, failure_action: {action}", 1) if action else COMPOSE


@pytest.mark.slow
@pytest.mark.parametrize("safe_updates", [True, False])
@pytest.mark.parametrize(("action", "code"), [("", 0), ("pause", 0), ("rollback", 10)])
def test_a_script_that_rolls_back_keeps_its_exit_codes(
    swarm: Swarm, action: str, code: int, safe_updates: bool
) -> None:
    swarm.run("swarm update --safe-updates" if safe_updates else "swarm update --no-safe-updates")
    good = acting(action)
    swarm.deploy(good.replace(":1'", ":0'"))
    swarm.deploy(good)
    swarm.deploy(good.replace("web:1", "bad").replace("app:1", "app:2"), code=7)
    swarm.run("service rollback -q s_web", code)
    swarm.run("service rollback -q s_worker")
    assert swarm.images() == {"web:1", "app:1"}


def test_a_repeated_deployment_fails_again_while_its_update_is_paused(swarm: Swarm) -> None:
    swarm.deploy(acting("pause"))
    for _ in range(2):
        assert "s_web is paused" in swarm.deploy(acting("pause").replace("web:1", "bad"), code=7)


@pytest.mark.slow
def test_a_deployment_that_scales_a_paused_service_succeeds_but_never_counts_as_served(swarm: Swarm) -> None:
    good = acting("pause")
    swarm.deploy(good)
    bad = good.replace("web:1", "bad")
    assert swarm.deploy(bad, code=7).count("s_web is paused") == 1
    swarm.run("service scale -d s_web=2")
    scaled = bad.replace("'bad'", "'bad', scale: 1")
    printed = swarm.deploy(scaled.replace("site", "other"), "-q --prune")
    assert "s_web is still paused" in printed and "Removing config s_site" in printed
    assert "to release 1" in swarm.run("stack rollback s")
    assert [line.split("|")[1] for line in swarm.history()] == ["current", "paused", "failed", "served"]


@pytest.mark.slow
def test_the_history_of_a_service_says_which_revisions_served(swarm: Swarm) -> None:
    for image, code in (("web:1", 0), ("bad", 7), ("web:3", 0), ("web:4", 0)):
        swarm.deploy(COMPOSE.replace("web:1", image), code=code)
    swarm.run("service rollback -q s_web")
    swarm.deploy(COMPOSE.replace("web:1", "slow"), "-d")
    outcomes = swarm.run("service history --format {{.Outcome}} s_web").splitlines()
    assert outcomes == ["not served", "served", "served", "not served", "served"]
    assert f" {DIGEST[7:14]} " in swarm.run("service history s_web")


def test_a_stack_that_is_too_large_for_releases_is_deployed_with_a_warning(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    variables = {f"V{number}": "x" * 20_000 for number in range(4)}
    large = {"services": {name: {"image": "x", "environment": variables} for name in "abcd"}}
    assert "more than 300 KiB of specs" in swarm.deploy(json.dumps(large), "-d")
    assert "more than 300 KiB of specs" in swarm.run("stack rollback s", ResourceExhausted.exit_code)


def test_each_tag_of_a_pushed_build_has_its_own_digest(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    digests = {f"{name}.test/app": f"sha256:{name * 64}" for name in "bc"}
    result = BuildResult(digest=digests["b.test/app"], digests=digests.values())
    monkeypatch.setattr(stack_images, "build_image", lambda *_, **__: result)
    build = "build: {dockerfile_inline: FROM x, tags: [c.test/app]}"
    swarm.deploy(f"services: {{b: {{image: b.test/app, {build}}}, c: {{image: c.test/app}}}}", "-d")
    containers = (service.spec.task.container for service in swarm.api.snapshot.services)
    assert {each.image: each.image_digest for each in containers} == digests


@pytest.mark.parametrize("flags", ["-q --prune", "-d --prune"])
def test_a_rollback_restores_what_was_pruned(swarm: Swarm, flags: str) -> None:
    swarm.deploy(COMPOSE)
    pruned = swarm.deploy("services: {web: {image: 'web:1', deploy: {update_config: {monitor: 1ms}}}}", flags)
    assert pruned.splitlines()[-2:] == ["Removing service s_worker", "Removing config s_site"]
    swarm.api.images["app:1"] = "sha256:" + "b" * 64
    printed = swarm.run("stack rollback s")
    assert "Creating service s_worker" in printed and "No job ran again and no volume changed" in printed
    assert swarm.api.snapshot.table(kinds.CONFIG).by_name("s_site").spec.data == b"one"
    assert swarm.api.snapshot.services.by_name("s_worker").spec.task.container.image_digest == DIGEST
    swarm.run("stack rm s")
    assert not swarm.api.snapshot.table(kinds.RELEASE_FILE)
    for command in ("history", "rollback"):
        assert "nothing found in stack: s" in swarm.run(f"stack {command} s", 3)


@pytest.mark.slow
def test_a_stack_without_releases_is_adopted_and_shows_drift(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("orchestrator.stacks.messages.MAX_SPEC_BYTES", 0)
        assert "gets no history" in swarm.deploy(COMPOSE)
    tasks = set(swarm.api.snapshot.tasks.ids())
    assert "no releases yet" in swarm.run("stack history s")
    swarm.deploy(COMPOSE)
    assert swarm.history()[0].startswith("1|current|manual changes") and set(swarm.api.snapshot.tasks.ids()) == tasks
    swarm.run("service update -q --image web:9 s_web")
    assert "since release 1, other commands changed web" in swarm.run(f"stack diff -c {swarm.file} s")
    swarm.run("stack rollback s")
    assert swarm.run(f"stack diff -c {swarm.file} s") == "No difference\n"


@pytest.mark.slow
def test_a_release_that_hangs_is_joined_or_superseded(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE.replace("web:1", "slow"), "-d")
    assert "continues in the background" in swarm.deploy(COMPOSE.replace("web:1", "slow"), "-q --wait-timeout 1s", 7)
    swarm.deploy(COMPOSE)
    assert [line.split("|")[1] for line in swarm.history()] == ["current", "superseded"]


def test_the_client_of_a_superseded_release_fails(swarm: Swarm) -> None:
    sent = request()
    sent.contents.services[0].task.container.image = "slow"
    follower = Follower(swarm.served.session.control(), swarm.served.call("DeployStack", sent), WaitFlags(quiet=True))
    swarm.deploy(COMPOSE)
    with pytest.raises(Conflict, match=r"release 1 of stack s was superseded: release 2 (by .+ )?began"):
        follower.until_finished()


def test_services_share_a_project_file_and_keys_a_network(swarm: Swarm) -> None:
    (swarm.file.parent / "page").write_text("text")
    shared = "image: x, volumes: ['./page:/page:ro'], networks"
    text = f"services: {{a: {{{shared}: [one]}}, b: {{{shared}: [two]}}}}\nnetworks: {{one: {{name: n}}, two: {{name: n}}}}"
    assert swarm.deploy(text, "-d").count("Creating network") == 1


def test_more_services_need_no_more_calls(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    more = "".join(f"  web{number}: {{image: x, deploy: *quick}}\n" for number in range(8))
    text, calls = COMPOSE.replace("  web:", f"{more}  web:"), []
    swarm.deploy(text)
    for name in ("call", "call_all", "stream"):
        real = getattr(Caller, name)
        monkeypatch.setattr(Caller, name, lambda *given, real=real, **more: calls.append(given) or real(*given, **more))
    assert len(swarm.deploy(text, "").splitlines()) == 10 and len(calls) <= 3


@pytest.mark.slow
def test_files_may_be_larger_than_a_message(swarm: Swarm) -> None:
    for name in "abcde":
        (swarm.file.parent / name).write_text(name * 1000 * 1024)
    swarm.deploy(COMPOSE.replace("{site:", "{" + "".join(f"{name}: {{file: {name}}}, " for name in "abcde") + "site:"))
    assert swarm.api.snapshot.table(kinds.CONFIG).by_name("s_e").spec.data == b"e" * 1000 * 1024


def test_a_network_becomes_attachable_in_place(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    assert "Updating network s_default" in swarm.deploy(COMPOSE + "networks: {default: {attachable: true}}")
    swarm.run("stack rollback s")
    assert swarm.api.snapshot.networks.by_name("s_default").spec.attachable


def request() -> control.DeployStackRequest:
    made = control.DeployStackRequest(name="s", commit="c0ffee00-dirty")
    made.contents.services.append(web("s_web"))
    made.contents.services[0].labels[STACK_LABEL] = "s"
    made.contents.secrets.add(spec=types.FileSpec(name="s_key", labels={STACK_LABEL: "s"}, data=b"hidden"))
    made.logins.add(service="s_web", login=types.LoginSpec(name="docker.io", username="ann", password="hidden"))
    return made


def test_a_release_is_stored_once_with_its_digest_and_shows_no_secret(swarm: Swarm) -> None:
    sent = request()
    sent.contents.services[0].task.container.image_digest = digest = "sha256:" + "b" * 64
    responses = [swarm.served.call("DeployStack", sent) for _ in range(2)]
    assert [(each.release.number, each.is_new) for each in responses] == [(1, True)] * 2
    responses.append(swarm.served.call("GetStack", control.GetRequest(reference="s")))
    assert not any(b"hidden" in each.SerializeToString() for each in (*responses, *swarm.api.snapshot.releases))
    assert len(swarm.api.snapshot.table(kinds.SERVICE_LOGINS)) == 1
    assert digest in json.dumps(json.loads(swarm.run("stack history --format full s")))
    assert "c0ffee0-dirty" in swarm.run("stack history s")


def test_a_wrong_request_writes_nothing(swarm: Swarm) -> None:
    wrong = [request() for _ in range(5)]
    wrong[0].name = "other"
    wrong[1].commit = "main\n"
    wrong[2].resolve_image["s_web"] = "sometimes"
    wrong[3].contents.secrets[0].file_id = "gone"
    wrong[4].contents.volumes.add(name="no/name")
    for each in wrong:
        with pytest.raises((InvalidArgument, NotFound)):
            swarm.served.call("DeployStack", each)
    assert not any(map(swarm.api.snapshot.table, (kinds.RELEASE, kinds.RELEASE_FILE, kinds.SECRET, kinds.SERVICE)))


@pytest.mark.parametrize("earlier", ["", "'old:/data'", "'./seed:/data:ro'"])
def test_a_rollback_takes_no_volume_from_its_path(swarm: Swarm, earlier: str) -> None:
    (swarm.file.parent / "seed").mkdir()
    (swarm.file.parent / "seed/row").write_text("1")
    for image, mount in (("web:1", earlier), ("web:2", "'new:/data'")):
        swarm.deploy(
            COMPOSE.replace("'web:1'", f"'{image}', volumes: [{mount}]") + "volumes: {old: , new: }", "-q --yes"
        )
    assert "the rollback keeps the volume s_new at /data of s_web" in swarm.run("stack rollback -q s")
    container = swarm.api.snapshot.services.named("s_web")[0].spec.task.container
    assert (container.image, [mount.source for mount in container.mounts]) == ("web:1", ["s_new"])
    assert not container.configs and not container.secrets


def test_a_restart_is_no_drift_and_no_release_to_return_from(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    swarm.deploy(SECOND)
    swarm.run("service restart -q s_web")
    assert swarm.run(f"stack diff -c {swarm.file} s") == "No difference\n"
    assert "to release 1" in swarm.run("stack rollback -q s")


def test_a_name_from_the_compose_file_leads_to_the_full_name(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE, "-d")
    for line, name in (("service restart web", "s_web"), ("service logs web", "s_web"), ("config rm site", "s_site")):
        assert f"did you mean {name}?" in swarm.run(line, 3)


def test_an_interrupted_client_says_that_the_release_continues(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Tracker, "feed", Mock(side_effect=KeyboardInterrupt))
    printed = swarm.deploy(COMPOSE.replace("web:1", "slow"), code=130)
    assert printed.count("Stopped waiting") == 1 and "release 1 of stack s continues" in printed


def test_a_domain_that_no_service_keeps_is_a_warning(swarm: Swarm) -> None:
    domain = ", x-domains: ['shop.test,port=80']"
    swarm.deploy(COMPOSE.replace("'web:1'", f"'web:1'{domain}"), "-d")
    for text, is_lost in ((COMPOSE.replace("'app:1'", f"'app:1'{domain}"), False), (COMPOSE, True)):
        swarm.file.write_text(text)
        assert ("s_web no longer has the domain shop.test" in swarm.run(f"stack diff -c {swarm.file} s")) == is_lost


def test_a_deployment_ends_with_the_forecast_of_its_stack(swarm: Swarm) -> None:
    paused = types.NodeSpec(name="w1", availability=types.AVAILABILITY_PAUSE)
    swarm.served.commit([Create(types.Node(id="w1", number=2, spec=paused))])
    swarm.run("service create --quiet --update-monitor 1ms --name other web:1")
    assert "Forecast: without host1, s_web" in swarm.deploy(COMPOSE, "")
    assert "Forecast" not in swarm.deploy(SECOND, "--quiet")


@pytest.mark.slow
def test_a_deployment_that_fails_for_an_unchanged_service_says_what_stays(swarm: Swarm) -> None:
    files = COMPOSE.replace("&quick {", "&quick {restart_policy: {condition: none}, ")
    swarm.deploy(files)
    (task,) = (each for each in swarm.api.snapshot.tasks if each.service_name == "s_worker")
    swarm.served.commit([SetTaskStatus(task.id, types.TaskStatus(state=types.TASK_STATE_FAILED))])
    printed = swarm.deploy(files.replace("web:1", "web:2"), code=7)
    assert "Release 2 has updated s_web, and that stays" in printed and "did not change s_worker" in printed
    assert swarm.images() == {"web:2"}


@pytest.mark.slow
def test_a_timeout_and_the_history_say_what_is_awaited(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    nowhere = "deploy: {placement: {constraints: [node.labels.zoen==a]}}"
    printed = swarm.deploy(COMPOSE.replace("deploy: *quick", nowhere), "-q --wait-timeout 1s", code=7)
    assert "timed out after 1s while waiting for " in printed
    assert "waits for s_web (" in " ".join(swarm.run("stack history s").split())
