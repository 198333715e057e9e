"""`status` names the services that clients cannot reach, although the store says that their tasks run."""

from tests.support.https.site import Site
from tests.support.lab import temporary_lab
from tests.support.truth import problems_of
from tests.support.waiting import eventually


def test_closed_ports_and_a_lost_quorum_are_reported_without_visitors() -> None:
    with temporary_lab(2, 0, with_registry=False) as lab:
        lab.import_busybox("server", "httpd")
        for name, host, entrance, listens in (
            ("shop", "m2", "--domain=name=shop.test,port=80", "8000"),
            ("local", "m1", "--publish=8081:80", "127.0.0.1:80"),
            ("good", "m1", "--publish=8082-8083:80-81", "80"),
        ):
            options = f"--name={name}", f"--constraint=node.hostname=={host}", entrance
            lab.swarmctl("service", "create", "--detach", *options, "server", "/bin/httpd", "-f", "-p", listens)

        def expect(service: str, text: str) -> None:
            def is_said() -> bool:
                assert text in problems_of(lab, service, "m1")
                return True

            eventually(is_said, timeout=120, period=1)

        def visit() -> bool:
            return Site("shop.test", lab.host("m1").address).request().status == 404  # it has no pages

        expect("shop", "on port 80, where the route shop.test leads: it listens only on port 8000")
        expect("local", "where --publish 8081:80 leads: it listens only on 127.0.0.1:80")
        eventually(lambda: lab.running("good") and not problems_of(lab, "good"))

        lab.swarmctl("service", "update", "--detach", "--domain-add=name=shop.test,port=8000", "shop")
        eventually(lambda: not problems_of(lab, "shop") and visit())

        lab.kill("m2")
        expect("shop", "is down (0 of 1 known to run): no answer from m2")
        eventually(lambda: not problems_of(lab, "good", "m1"))

        lab.kill("m1")
        lab.start("m1")
        expect("good", "is down (0 of 1 known to run): stopped on m1")
        expect("shop", "is not reachable at shop.test")
