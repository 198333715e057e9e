"""The real cosign and a real registry, on the loopback of a host that has no route out."""

from tests.support.labs.signing_host import APP, OFFLINE, Host, host
from tests.support.waiting import eventually

__all__ = ["host"]


def test_the_example_runs_only_when_signed_and_the_audit_log_shows_it(host: Host) -> None:
    host.push("1")
    for line in (host.directory / "README.md").read_text().splitlines():
        if line.startswith("$ "):
            host.shell(line[2:])
    host.lab.wait_running("signed_app", 1)
    records = host.lab.swarmctl("audit", "--filter", "action=stack", "--format", "{{.Type}} {{.Action}} {{.Name}}")
    assert records.splitlines() == ["refusal stack deploy signed", "change stack deploy signed"]


def test_no_way_in_skips_a_rule_and_scaling_needs_no_registry(host: Host) -> None:
    lab, run = host.lab, ("run", "--rm", "--network", "none")

    def create(name: str, image: str) -> tuple[str, ...]:
        return "service", "create", "--stop-grace-period", "1ms", "--name", name, image, "/bin/sleep", "1d"

    for tag in ("good", "foreign", "attested"):
        host.push(tag)
    host.shell("cosign generate-key-pair && cosign generate-key-pair --output-key-prefix other")
    host.shell(f"cosign sign --key cosign.key {OFFLINE} --new-bundle-format=false {APP}:good")
    host.shell(f"cosign sign --key other.key {OFFLINE} {APP}:foreign")
    host.shell(f"echo {{}} >scan && cosign attest --key cosign.key {OFFLINE} --predicate scan {APP}:attested")
    lab.swarmctl(*create("old", f"{APP}:foreign"))
    for name in (APP, "own"):
        lab.swarmctl("trust", "add", "--key", str(host.directory / "cosign.pub"), name)
    eventually(lambda: "has the wrong signer" in " ".join(lab.run("status").stdout.split()))
    assert "has the wrong signer" in lab.refused(*create("new", f"{APP}:foreign"))[1]
    assert "is not signed" in lab.refused(*create("new", f"{APP}:attested"))[1]
    lab.swarmctl(*run, "--pull", "always", f"{APP}:good", "/bin/sleep", "0")
    lab.swarmctl(*create("good", f"{APP}:good"))

    for name in (f"{APP}:good", "own"):
        lab.swarmctl("image", "tag", f"{APP}:attested", name)
    assert "is not signed as this host has it" in lab.refused(*run, f"{APP}:good", "/bin/sleep", "0")[1]
    assert "built or loaded in the swarm" in lab.refused(*create("new", "own"))[1]

    host.registry.kill()
    host.registry.wait()
    assert "registry is unreachable" in lab.refused(*create("new", f"{APP}:attested"))[1]
    lab.swarmctl("service", "scale", "good=2", "old=2")
    assert set(lab.services()) == {"good", "old"}
