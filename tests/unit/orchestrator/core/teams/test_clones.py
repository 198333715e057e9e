"""Administrators and members clone and rehearse stacks through the command line and the real API."""

import pytest

from tests.support.cli.teams import Swarm, swarm

__all__ = ["swarm"]
pytestmark = pytest.mark.slow


def deploy(swarm: Swarm, name: str, flags: str = "", web: str = "") -> str:
    return f"{swarm.deploy(web).removesuffix('shop')} {flags} {name}"


def test_a_member_copies_only_what_the_member_may_deploy(swarm: Swarm) -> None:
    swarm.run("admin", deploy(swarm, "blog"))
    swarm.run("ann", deploy(swarm, "shop"))
    assert 'stack "blog" belongs to no team' in swarm.refused("ann", deploy(swarm, "shop-pr", "--data-from blog"))
    swarm.run("admin", "team update shop --quota-replicas 1")
    assert "quota" in swarm.refused("ann", deploy(swarm, "shop-pr", "--data-from shop"))
    assert "shop-pr" not in swarm.run("admin", "network ls")


def test_clones_take_no_quota_from_production_and_are_still_bounded(swarm: Swarm) -> None:
    swarm.run("admin", "team update shop --quota-replicas 2")
    swarm.run("ann", deploy(swarm, "shop"))
    swarm.run("ann", deploy(swarm, "shop-pr", "--data-from shop"))
    assert "quota" in swarm.refused("ann", deploy(swarm, "shop-more", "--data-from shop"))
    swarm.run("ann", "service scale --detach shop_web=2")
    for name in ("shop_web=3", "shop-pr_web=2"):
        assert "quota" in swarm.refused("ann", f"service scale --detach {name}")
    assert "ann failed" not in swarm.run("ann", "stack history --requests shop")
    swarm.refused("ann", deploy(swarm, "shop", web="privileged: true"))
    assert "ann failed" in swarm.run("ann", "stack history --requests shop")


@pytest.mark.parametrize(("name", "needed"), [("shop", 3), ("shop-pr", 4), ("shop-new", 5)])
def test_a_refusal_advises_the_quota_that_a_preview_needs(swarm: Swarm, name: str, needed: int) -> None:
    swarm.run("admin", "team update shop --quota-replicas 2")
    swarm.run("ann", deploy(swarm, "shop"))
    swarm.run("ann", deploy(swarm, "shop-pr", "--data-from shop"))
    flags = "--data-from shop" if name == "shop-new" else ""
    line = deploy(swarm, name, flags, "x-domains: ['app.test,port=80'], deploy: {replicas: 3}")
    advice = swarm.refused("ann", line).rpartition("swarmctl ")[2]
    assert "--domain-add" in advice and f"--quota-replicas {needed} " in advice
    swarm.run("admin", advice)
    swarm.run("ann", line)


def test_no_command_takes_a_clone_out_of_its_isolation(swarm: Swarm) -> None:
    web = "ports: ['8000:80'], volumes: ['/srv:/srv']"
    swarm.run("admin", deploy(swarm, "shop", web=web))
    swarm.run("admin", deploy(swarm, "pr", "--data-from shop", web))
    assert "up to date" in swarm.run("admin", deploy(swarm, "pr", web=web))
    swarm.run("admin", "service update --detach --label-rm com.docker.stack.namespace --replicas 2 pr_web")
    for line in (
        "service update --detach --mount-add source=shop_data,target=/x pr_web",
        "service update --detach --mount-add type=bind,source=/srv,target=/x pr_web",
        "service update --detach --network-add shop_default pr_web",
        "service update --detach --publish-add 8001:80 pr_web",
        "service update --detach --cap-add NET_ADMIN pr_web",
        "service create --detach --name pr_more nginx",
        "service create --detach --name more --label com.docker.stack.namespace=pr --network pr_default nginx",
        "network create -d overlay pr_open",
        "volume create -o type=none -o o=bind -o device=/srv pr_files",
    ):
        assert 'an isolated clone of "shop"' in swarm.refused("admin", line), line


@pytest.mark.parametrize(
    ("source", "volume", "is_shared"),
    [
        ("/srv/db", "", True),
        ("data", "driver_opts: {type: none, o: bind, device: /srv/db}", True),
        ("data", "driver_opts: {type: nfs, o: addr=10.0.0.9, device: ':/db'}", True),
        ("data", "driver: rclone, driver_opts: {remote: 'store:db'}", True),
        ("data", "driver_opts: {type: tmpfs, device: tmpfs}", False),
        ("data", "", False),
    ],
)
def test_a_stack_that_expires_writes_to_no_files_of_production(
    swarm: Swarm, source: str, volume: str, is_shared: bool
) -> None:
    def line(mode: str) -> str:
        return swarm.deploy(f"volumes: ['{source}:/db:{mode}']", f"volumes: {{data: {{{volume}}}}}").removesuffix(
            "shop"
        )

    swarm.run("admin", f"{line('rw')} shop")
    if is_shared:
        assert "where another stack keeps files" in swarm.refused("admin", f"{line('rw')} --expires 3d pr")
    for _ in range(2):
        swarm.run("admin", f"{line('ro' if is_shared else 'rw')} --expires 3d pr")


@pytest.mark.parametrize(
    ("name", "flags", "problem"),
    [
        ("pr", "--data-from nothing", 'nothing found in stack "nothing"'),
        ("pr", "--data-from ''", "nothing found in stack"),
        ("shop", "--data-from shop", "are for new stacks"),
        ("shop", "--expires 3d", "are for new stacks"),
        ("pr", "--expires 0", "more than 0"),
        ("pr", "--expires soon", "is not a duration"),
        ("pr", "--data-from shop --from-backups", "has backups"),
        ("pr", "--data-from shop --allow-egress example.com", "is not a destination"),
        ("pr", "--allow-egress all", "has no effect alone"),
        ("pr", "--rehearse-only", "nothing to rehearse on"),
        ("shop", "--rehearse --rehearse-check true", "needs a service and a command"),
        ("shop", "--rehearse --rehearse-check db=true", 'no service "db"'),
        ("shop", "--rehearse-schedule daily", "is not a schedule"),
        ("shop", "--rehearse-schedule @daily", "has backups to rehearse"),
    ],
)
def test_bad_options_change_nothing(swarm: Swarm, name: str, flags: str, problem: str) -> None:
    swarm.run("admin", deploy(swarm, "shop"))
    before = swarm.run("admin", "stack history --format json shop")
    assert problem in swarm.refused("admin", deploy(swarm, name, flags))
    assert swarm.run("admin", "stack history --format json shop") == before
    assert "nothing found" in swarm.refused("admin", "stack history pr")


@pytest.mark.parametrize("wanted", ["api.shop.test", "api.shop.test/v2"])
def test_production_takes_a_domain_from_its_preview(swarm: Swarm, wanted: str) -> None:
    swarm.run("admin", "team update shop --domain-add shop.test")
    swarm.run("ann", deploy(swarm, "shop"))
    branch = "x-domains: ['pr.shop.test,port=80', 'api.shop.test,port=80,allow=203.0.113.0/24']"
    swarm.run("ann", deploy(swarm, "shop-pr", "--data-from shop", branch))
    assert "api.shop.test" in swarm.run("admin", "service inspect --pretty shop-pr_web")
    swarm.run("ann", deploy(swarm, "shop", web=f"x-domains: ['{wanted},port=80']"))
    assert wanted in swarm.run("admin", "service inspect --pretty shop_web")
    left = swarm.run("admin", "service inspect --pretty shop-pr_web")
    assert "pr.shop.test" in left and "api.shop.test" not in left


def test_the_form_in_clones_names_only_secrets_of_the_team(swarm: Swarm) -> None:
    form = "x-clone: {environment: {KEY: 'secret://blog-key'}}"
    assert 'does not own the secret "blog-key"' in swarm.refused("ann", swarm.deploy(form))
    swarm.run("ann", swarm.deploy(form.replace("blog", "shop")))


def test_a_member_leaves_no_check_for_a_service_with_an_administrators_settings(swarm: Swarm) -> None:
    policy = "x-release: {checks: {web: smoke}}"
    for _ in range(2):
        swarm.run("ann", swarm.deploy("", policy))
    swarm.run("admin", swarm.deploy("volumes: ['/srv:/srv']"))
    assert 'the running service "shop_web"' in swarm.refused("ann", swarm.deploy("", policy))


def test_a_member_closes_and_takes_back_a_path_beside_an_administrators_wildcard_and_clone(swarm: Swarm) -> None:
    swarm.run("admin", "team update shop --domain-add shop.test")
    swarm.run("admin", "service create -d --name rest --domain *.shop.test,port=80 nginx")
    guarded = "x-domains: ['a.shop.test,port=80,login=shop']"
    swarm.run("ann", deploy(swarm, "shop", web=guarded))
    swarm.run("admin", deploy(swarm, "pr", "--data-from shop", "x-domains: ['pr.test,port=80']"))
    swarm.run("ann", "service rm shop_web")
    assert "a.shop.test,port=9,login=shop,maintenance" in swarm.run("admin", "service inspect --pretty rest")
    assert "a.shop.test rest closed" in swarm.run("admin", "route ls")
    assert "pr.test,port=80,login=shop" in swarm.run("admin", "route ls --format {{.Route}}")
    swarm.refused("ann", "service update -d --domain-rm a.shop.test rest")
    swarm.run("ann", "service create -d --name shop-new --domain a.shop.test,port=80,login=shop nginx")
    assert "a.shop.test" not in swarm.run("admin", "service inspect --pretty rest")
