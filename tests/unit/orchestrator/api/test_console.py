"""`swarmctl console` and the route option `login`, through the commands."""

from tests.support.cli.routed_services import Swarm, swarm
from tests.support.https.proxy_node import certificate

__all__ = ["swarm"]


def said(swarm: Swarm, line: str, *, fails: bool = False) -> str:
    return " ".join(swarm.run(line, fails=fails).split())


def test_the_console_needs_a_whole_domain_of_its_own(swarm: Swarm) -> None:
    swarm.run("service create -d --domain a.test/shop web")
    refused = {
        "a.test": 'a domain of service "web"',
        "*.c.test": "one whole domain",
        "c.test/x": "one whole domain",
        "c.test,port=80": "only the options",
        "c.test,certificate=none": "secret create none",
    }
    for domain, reason in refused.items():
        assert reason in said(swarm, f"console enable --domain {domain}", fails=True)
    assert "the console is off" in said(swarm, "console open", fails=True)

    own = certificate("c.test")
    swarm.run(f"secret create pem {swarm.file(own.chain_pem + own.private_key_pem)}")
    swarm.run("console enable --domain c.test,certificate=pem")
    assert "c.test (console)" in said(swarm, "route ls")
    assert "certificate of the console" in said(swarm, "secret rm pem", fails=True)
    assert "domain of the console" in said(swarm, "service update -d --domain-add c.test/x web", fails=True)
    assert "user invite" in said(swarm, "console open", fails=True)


def test_the_console_needs_the_ports_of_the_proxy(swarm: Swarm) -> None:
    swarm.run("service create -d --publish 443:443 web")
    assert "port 443" in said(swarm, "console enable --domain c.test", fails=True)
    swarm.run("service rm web")
    swarm.run("console enable --domain c.test")
    assert "port 443" in said(swarm, "service create -d --name other --publish 443:443 web", fails=True)


def test_a_rollback_lets_no_removed_origin_back_in(swarm: Swarm) -> None:
    swarm.run("service create -d --domain a.test,login=@admins,allow-origin=b.test web")
    swarm.run("service update -d --image next --domain a.test,login=@admins web")
    assert "keeps the guards" in said(swarm, "service rollback -d web")
    assert swarm.routes("web") == ["a.test,login=@admins"]


def test_login_is_a_guard_that_needs_its_team_and_the_console(swarm: Swarm) -> None:
    swarm.run("service create -d --domain a.test web")
    for option, reason in (("login=shop", "names no team"), ("login=A/b", "@admins"), ("login=", "no such guard")):
        assert reason in said(swarm, f"service update -d --domain a.test,{option} web", fails=True)
    closed = "lets no visitor in at a.test"
    assert closed in said(swarm, "service update -d --image next --domain a.test,login=@admins web")
    assert closed not in said(swarm, "console enable --domain c.test")
    swarm.run("service rollback -d web")
    assert swarm.routes("web") == ["a.test,login=@admins"]
    assert closed in said(swarm, "console disable")
    swarm.run("service update -d --domain a.test,login= web")
    assert swarm.routes("web") == ["a.test"]


def test_the_console_keeps_its_guard_until_a_command_names_it(swarm: Swarm) -> None:
    for domain, allowed in (("c.test,allow=192.0.2.1", 1), ("d.test,issuer=internal", 1), ("d.test,allow=", 0)):
        swarm.run(f"console enable --domain {domain}")
        assert len(swarm.served.api.snapshot.cluster.spec.console.allow) == allowed
