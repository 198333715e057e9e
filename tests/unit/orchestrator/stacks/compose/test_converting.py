"""What Compose files become on a swarm, and what is refused."""

import json
import re
from functools import partial
from pathlib import Path
from random import Random

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.basics.names import STACK_LABEL
from swarm.v1 import types_pb2 as types

from orchestrator.stacks.compose.converting import converted
from orchestrator.stacks.compose.loading import Workspace, load
from orchestrator.stacks.compose.nodes import Problems
from orchestrator.stacks.compose.printing import printed
from orchestrator.stacks.compose.project_files import MAX_BYTES, MAX_FILES, FileAccess
from tests.support.stacks.compose import service, stack


def test_settings_of_a_service() -> None:
    spec = service(
        """
        command: sh -c 'echo $$A'
        environment: {A: '1,2'}
        ports: ['8080:80', {target: 53, published: 53, protocol: udp, mode: host}]
        healthcheck: {test: [CMD, a, b c], interval: 2s}
        networks: {front: {aliases: [www]}}
        volumes: ['data:/d:ro', {type: tmpfs, target: /t, tmpfs: {size: 1m, mode: 01777}}]
        secrets: [{source: key, mode: 0400}]
        ulimits: {nofile: {soft: 1, hard: 2}}
        mem_limit: 64m
        restart: on-failure:3
        logging: {options: {max-size: 1m}, driver: json-file}
        deploy:
          replicas: 2
          labels: [a=b]
          resources: {limits: {memory: 64m, cpus: 0.5}}
          update_config: {parallelism: 0, order: start-first}
        """,
        "networks: {front: }\nvolumes: {data: {driver_opts: {type: nfs, device: ':/x', o: 'a,b'}}}\n"
        "secrets: {key: {environment: KEY}}",
    )
    container = spec.task.container
    assert (spec.name, spec.mode.replicated.replicas, spec.labels["a"], spec.labels[STACK_LABEL]) == (
        "s_web",
        2,
        "b",
        "s",
    )
    assert (list(container.args), list(container.env)) == (["sh", "-c", "echo $A"], ["A=1,2"])
    assert [(port.published_port, port.target_port, port.mode) for port in spec.ports] == [
        (8080, 80, types.PUBLISH_MODE_INGRESS), (53, 53, types.PUBLISH_MODE_HOST),
    ]  # fmt: skip
    assert (list(container.health.test), container.health.interval.seconds) == (["CMD", "a", "b c"], 2)
    ((network,), (volume, tmpfs), (secret,)) = spec.task.networks, container.mounts, container.secrets
    assert (network.network, list(network.aliases)) == ("s_front", ["web", "www"])
    assert (volume.source, volume.read_only, volume.volume.spec.options["o"]) == ("s_data", True, "a,b")
    assert (tmpfs.tmpfs_size_bytes, tmpfs.tmpfs_mode) == (1 << 20, 0o1777)
    assert (secret.name, secret.target, secret.mode) == ("s_key", "key", 0o400)
    assert (spec.task.limits.memory_bytes, spec.task.restart.max_attempts) == (64 << 20, 3)
    assert spec.update.all_at_once and spec.task.log.options["max-size"] == "1m"


def test_a_service_is_found_by_its_container_name_too() -> None:
    problems = Problems()
    (network,) = service("container_name: shop_db\nlinks: [web]\nexpose: [80]", problems=problems).task.networks
    assert list(network.aliases) == ["web", "shop_db"] and not problems.warnings


def test_a_port_may_be_open_at_one_address_only() -> None:
    spec = service(
        """
        ports:
          - 127.0.0.1:5432:5432
          - 10.0.0.0/8:8000-8001:80-81/udp
          - {target: 9000, published: 9000, host_ip: 127.0.0.1, mode: host}
          - 0.0.0.0:9001:9001
        """
    )
    assert [(port.host_ip, port.published_port) for port in spec.ports] == [
        ("127.0.0.1", 5432), ("10.0.0.0/8", 8000), ("10.0.0.0/8", 8001), ("127.0.0.1", 9000), ("", 9001),
    ]  # fmt: skip


def test_a_service_is_found_by_the_names_of_links() -> None:
    db, web = stack("services: {db: {image: x}, web: {image: x, links: ['db:mysql', db]}}").services
    assert [list(spec.task.networks[0].aliases) for spec in (db, web)] == [["db", "mysql"], ["web"]]


def test_the_bridge_of_one_machine_becomes_the_network_of_the_stack() -> None:
    assert [one.network for one in service("network_mode: bridge").task.networks] == ["s_default"]


def test_variables_of_the_env_file_are_for_secrets_and_builds_too() -> None:
    text = "services: {web: {build: {args: [A]}}}\nsecrets: {key: {environment: A}}"
    project = load(["a.yaml"], Workspace(Path("/p"), {}, {"/p/a.yaml": text, "/p/.env": "A=1"}.get), Problems())
    found = converted(project, {}, FileAccess({}.__getitem__), Problems())
    assert (found.secrets[0].data, found.builds[0].arguments) == (b"1", {"A": "1"})


def test_false_switches_a_setting_off() -> None:
    container = service("read_only: false\ntty: false\ninit: false").task.container
    assert (container.read_only, container.tty, container.init) == (False, False, False)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("[no-new-privileges]", True),
        ("['no-new-privileges:true']", True),
        ("['no-new-privileges=true']", True),
        ("['no-new-privileges:false']", False),
        ("[]", False),
    ],
)
def test_services_may_renounce_new_privileges(options: str, expected: bool) -> None:
    assert service(f"security_opt: {options}").task.container.no_new_privileges is expected


@pytest.mark.parametrize(
    ("platform", "architecture"), [("linux/amd64", "amd64"), ("linux/arm64/v8", "arm64"), ("linux/x86_64", "x86_64")]
)
def test_a_platform_chooses_the_nodes(platform: str, architecture: str) -> None:
    spec = service(f"platform: {platform}\ndeploy: {{placement: {{constraints: [node.role==worker]}}}}")
    assert set(spec.task.placement.constraints) == {"node.role==worker", f"node.platform.arch=={architecture}"}


def test_restart_no_means_never() -> None:
    assert service("restart: no").task.restart.condition == types.RESTART_CONDITION_NONE


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("security_opt: ['seccomp:own.json']", "services.web.security_opt[0]: 'seccomp:own.json' is not possible"),
        ("platform: windows/amd64", "services.web.platform: 'windows/amd64' is not a platform of Linux"),
        ("uts: host", "services.web.uts: each task has its own host name"),
        ("ports: ['[ff02::1]:5432:5432']", "services.web.ports: ports cannot be published on 'ff02::1'"),
        ("ports: ['9000-9010:90']", "services.web.ports: the swarm cannot choose a port from 9000-9010"),
        ("networks: {default: {mac_address: '02:00:00:00:00:09'}}", "the swarm chooses the addresses"),
        ("network_mode: service:vpn", "services.web.network_mode: there is no service 'vpn'"),
        ("network_mode: service:web", "the service depends on itself"),
        ("network_mode: 'service:'", "is not possible on a swarm"),
        ("volumes: [{type: volume, target: /d, volume: {labels: {swarm.owner: www}}}]", "write UID or UID:GID"),
        ("volumes: ['./conf:/a.conf:ro']", "/p/conf does not exist, or has no files"),
        ("volumes: ['~/a.conf:/a.conf']", "/a.conf does not exist"),
        ("mem_limit: 64m\ndeploy: {resources: {limits: {memory: 65m}}}", "conflicts with"),
        ("deploy: {mode: global, replicas: 2}", "no number of replicas"),
        ("cap_add: ['a b']", "'a b' is not a capability"),
        ("command: []", "cannot be cleared"),
        ("restart: always\nuser: a b", "a.yaml:5: services.web.user: 'a b' is not USER or USER:GROUP"),
        ("build: {context: ., privileged: true}", "build.privileged: builds do not support it"),
        ("tmpfs: /t\nvolumes: ['/t']", "services.web.volumes: two mounts"),
    ],
)
def test_what_the_swarm_cannot_do(text: str, reason: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        service(text)
    assert str(caught.value).startswith("a.yaml:") and reason in str(caught.value)


def test_what_changes_nothing_is_only_remarked() -> None:
    problems = Problems()
    service(
        "pull_policy: always\nprivileged: false\nbuild: {context: ., cache_from: [a]}\nexpose: [80]", problems=problems
    )
    assert [warning.split(": ")[1] for warning in problems.warnings] == [
        "services.web.pull_policy", "services.web.build.cache_from",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("keys", "warning"),
    [
        ("links: ['db:web', 'db:db', db]", "links[0]: web is the name of another service; use db"),
    ],
)
def test_what_a_program_may_miss_is_a_warning(keys: str, warning: str) -> None:
    problems = Problems()
    service(keys, problems=problems)
    found = [one for one in problems.warnings if ": ignored:" not in one]
    assert len(found) == 1 and warning in found[0]


def test_all_that_the_swarm_cannot_do_is_reported_at_once() -> None:
    with pytest.raises(InvalidArgument) as caught:
        service("uts: host\nruntime: other\nvolumes: ['./conf:/a.conf:ro']\ncap_add: ['a b']")
    assert [line.split(": ")[1] for line in str(caught.value).splitlines()] == [
        "services.web.uts", "services.web.runtime", "services.web.volumes[0]", "services.web.cap_add",
    ]  # fmt: skip


@pytest.mark.parametrize("target", ["/geoip", "/etc/conf.d"])
def test_a_directory_without_files_is_mounted_empty(target: str) -> None:
    spec = service(f"volumes: ['./none:{target}:ro']", problems=(problems := Problems()))
    (mount,) = spec.task.container.mounts
    assert (mount.type, mount.target, mount.read_only) == (types.MOUNT_TYPE_TMPFS, target, True)
    assert "/p/none has no files, so the service gets an empty directory" in problems.warnings[0]


def test_an_empty_platform_means_none() -> None:
    assert service("platform: ${DOCKER_PLATFORM:-}") == service("")


def test_a_service_has_one_pre_stop_hook() -> None:
    assert service("pre_stop: [{command: nginx -s quit}]").task.container.pre_stop.command == ["nginx", "-s", "quit"]
    for hooks, error in (("{command: a}, {command: b}", "one such hook"), ("{command: a, user: b}", "settings of its")):
        with pytest.raises(InvalidArgument, match=error):
            service(f"pre_stop: [{hooks}]")


def test_mounted_files_of_the_project_reach_every_node() -> None:
    files = {"/p/nginx.conf": b"conf", "/p/tls.key": b"key", "/p/init/a.sh": b"a", "/p/init/b/c": b"", "/other": b"o"}
    problems = Problems()
    found = stack(
        """
        services:
          web:
            image: x
            volumes: ['./nginx.conf:/etc/nginx/nginx.conf:ro', './tls.key:/tls.key:ro', './init:/init/', '/srv:/srv']
          twin: {image: x, volumes: ['./nginx.conf:/n:ro', '../other:/o:ro']}
        """,
        problems,
        files,
    )
    contents = {spec.name: spec.data for spec in (*found.configs, *found.secrets)}
    assert sorted(contents.values()) == [b"", b"a", b"conf", b"key", b"o"]  # each file once
    assert [spec.data for spec in found.secrets] == [b"key"]  # others on the user's machine cannot read it
    web = next(spec.task.container for spec in found.services if spec.name == "s_web")
    assert {(one.target, contents[one.name], one.mode) for one in (*web.configs, *web.secrets)} == {
        ("/etc/nginx/nginx.conf", b"conf", 0o444), ("/tls.key", b"key", 0o444), ("/init/a.sh", b"a", 0o555),
        ("/init/b/c", b"", 0o444),
    }  # fmt: skip
    assert [(mount.type, mount.source, mount.target, mount.read_only) for mount in web.mounts] == [
        (types.MOUNT_TYPE_TMPFS, "", "/init/", True), (types.MOUNT_TYPE_BIND, "/srv", "/srv", False),
    ]  # fmt: skip
    assert [warning.partition(": ")[2] for warning in problems.warnings] == [
        "services.web.volumes[2]: the service gets a read-only copy; if it writes there, name a volume instead of a path, "
        "or write bind.x-on-node: true for the node's path"
    ]


def test_a_mount_hides_the_files_of_the_directory_around_it() -> None:
    files = {"/p/app/main": b"m", "/p/app/conf/a": b"old", "/p/app/modules/b": b"b", "/p/conf/a": b"new"}
    text = "services: {web: {image: x, volumes: ['./app:/app', '/app/modules', './conf/a:/app/conf/a']}}"
    found = stack(text, files=files)
    assert sorted(one.target for one in found.services[0].task.container.configs) == ["/app/conf/a", "/app/main"]
    assert sorted(one.data for one in found.configs) == [b"m", b"new"]


@pytest.mark.parametrize("device", ["./data", "$PWD/data"])
def test_a_volume_cannot_be_a_directory_of_the_users_machine(device: str) -> None:
    volume = f"volumes: {{data: {{driver_opts: {{type: none, o: bind, device: {device}}}}}}}"
    with pytest.raises(InvalidArgument, match=r"web.volumes\[0\]: data is the directory .*data of this machine"):
        service("volumes: ['data:/data']", volume)
    for of_node in ("/srv/data", "/p/data"):
        service("volumes: ['data:/data']", volume.replace(device, of_node))


def test_a_path_without_files_becomes_a_volume() -> None:
    problems = Problems()
    (mount,) = service("volumes: ['../data:/var/lib/mysql']", problems=problems).task.container.mounts
    assert (mount.type, mount.source.split("-")[0], mount.target) == (
        types.MOUNT_TYPE_VOLUME,
        "s_data",
        "/var/lib/mysql",
    )
    assert mount.volume.spec.labels[STACK_LABEL] == "s"
    assert problems.warnings == [
        f"a.yaml:4: services.web.volumes[0]: /data has no files, so the service gets the volume {mount.source} instead"
    ]


def test_a_path_of_the_project_is_on_the_node_only_if_the_file_says_so() -> None:
    pinned = "deploy: {placement: {constraints: [node.hostname == m1]}}"
    with pytest.raises(InvalidArgument, match=r"bind\.x-on-node"):
        service(f"volumes: ['./data:/data']\n{pinned}")
    spec = service(f"volumes: [{{type: bind, source: ./data, target: /data, bind: {{x-on-node: true}}}}]\n{pinned}")
    assert [(mount.source, mount.target) for mount in spec.task.container.mounts] == [("/p/data", "/data")]


@pytest.mark.parametrize(
    ("files", "reason"),
    [
        (
            {f"/p/conf/{number}": b"" for number in range(MAX_FILES + 1)},
            "/p/conf has more than 100 files; put them into",
        ),
        (
            {"/p/conf/a": Random(0).randbytes(MAX_BYTES), "/p/conf/b": b"b"},
            "1000 KiB even if compressed; put them into an image",
        ),
    ],
)
def test_directories_that_are_too_large_for_configs(files: dict[str, bytes], reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        stack("services: {web: {image: x, volumes: ['./conf:/conf:ro']}}", files=files)


def test_two_services_cannot_publish_the_same_port() -> None:
    with pytest.raises(InvalidArgument, match=r"^a.yaml:4: services.b.ports\[1\]: port 80 is already published by a"):
        stack(
            "services:\n  a: {image: x, ports: ['80:80', '81:81/udp', '0:5']}\n  b:\n    {image: x, ports: ['0:5', '80:1']}"
        )


def test_external_objects_as_older_files_name_them() -> None:
    found = stack(
        """
        services: {web: {image: x, networks: [out], volumes: ['data:/d'], secrets: [key]}}
        networks: {out: {external: {name: public}}}
        volumes: {data: {external: {name: shop}}}
        secrets: {key: {external: {name: key-1}}}
        """
    )
    assert found.external == [("network", "public"), ("secret", "key-1")] and not found.networks
    (spec,) = found.services
    container = spec.task.container
    assert [network.network for network in spec.task.networks] == ["public"]
    assert (container.mounts[0].source, container.secrets[0].name) == ("shop", "key-1")


def test_the_network_of_the_host_as_an_external_network() -> None:
    found = stack("services: {web: {image: x, networks: [h]}}\nnetworks: {h: {external: true, name: host}}")
    (network,) = found.services[0].task.networks
    assert (network.network, list(network.aliases), found.external) == ("host", [], [])


def test_networks_that_are_no_overlays_are_refused() -> None:
    with pytest.raises(InvalidArgument, match=r"networks.lan.driver: the swarm has overlay networks only"):
        stack("services: {web: {image: x, networks: [lan]}}\nnetworks: {lan: {driver: macvlan}}")


def test_a_bridge_of_one_machine_becomes_an_overlay() -> None:
    found = stack("services: {web: {image: x, networks: [b]}}\nnetworks: {b: {driver: bridge}}")
    assert [network.driver for network in found.networks] == ["overlay"]


def test_a_network_may_have_a_range_and_auxiliary_addresses() -> None:
    pool = "{subnet: 10.8.0.0/16, ip_range: 10.8.1.0/24, aux_addresses: {a: 10.8.1.5}}"
    found = stack("services: {web: {image: x, networks: [b]}}\nnetworks: {b: {ipam: {config: [" + pool + "]}}}")
    assert [(one.ip_range, dict(one.aux_addresses)) for one in found.networks] == [("10.8.1.0/24", {"a": "10.8.1.5"})]


def test_a_mode_of_zero_is_not_the_default() -> None:
    web = "{image: x, tmpfs: ['/t:mode=0'], secrets: [{source: a, mode: 0000}]}"
    (spec,) = stack("services: {web: " + web + "}\nsecrets: {a: {external: true}}").services
    assert spec.task.container.mounts[0].tmpfs_mode_is_zero and spec.task.container.secrets[0].mode_is_zero


def test_a_tmpfs_may_have_an_owner_and_run_programs() -> None:
    (mount,) = service("tmpfs: ['/t:mode=750,uid=33,gid=34,exec,ro']").task.container.mounts
    assert (mount.tmpfs_mode, mount.tmpfs_uid, mount.tmpfs_gid) == (0o750, 33, 34)
    assert mount.tmpfs_exec and mount.read_only


def test_options_that_every_tmpfs_has_may_be_written() -> None:
    (mount,) = service("tmpfs: '/t:rw,noexec,nosuid,nodev,size=64m'").task.container.mounts
    assert mount.tmpfs_size_bytes == 64 << 20


def test_schedules_of_jobs() -> None:
    job = service("deploy: {mode: replicated-job, x-schedule: {cron: '@daily', time_zone: Europe/Berlin}}")
    assert (job.schedule.cron, job.schedule.time_zone) == ("@daily", "Europe/Berlin")
    assert service("deploy: {mode: global-job, x-schedule: '5 * * * *'}").schedule.cron == "5 * * * *"
    with pytest.raises(InvalidArgument, match=r"x-schedule: 'daily' is not a schedule"):
        service("deploy: {mode: replicated-job, x-schedule: daily}")


def test_images_that_are_built() -> None:
    found = stack(
        """
        services:
          web: {build: {context: ./web, args: [KEY, NONE, A=1], target: last}, image: r.corp/web:2}
          twin: {build: {context: ./web, args: [KEY, NONE, A=1], target: last}, image: r.corp/web:2}
          db: {build: {dockerfile_inline: FROM x}}
        """
    )
    web, db = found.builds
    assert (web.image, web.context, web.arguments, web.target) == (
        "r.corp/web:2", "/p/web", {"KEY": "sesame", "A": "1"}, "last",
    )  # fmt: skip
    assert (db.image, db.context, db.text) == ("s-db", "/p", "FROM x")
    assert {spec.task.container.image for spec in found.services} == {"r.corp/web:2", "s-db"}
    with pytest.raises(InvalidArgument, match="another service builds x in another way"):
        stack("services: {a: {image: x, build: ./a}, b: {image: x, build: ./b}}")


def test_a_build_has_the_keys_of_compose() -> None:
    found = stack(
        """
        services:
          web:
            build:
              context: https://example.com/web.git#main:app
              additional_contexts: [assets=../assets, "base=service:base", "tools=docker-image://alpine"]
              secrets: [token, {source: key, target: deploy}]
              ssh: [default, git=keys/git]
              labels: [tier=web]
              network: host
              extra_hosts: {db: 10.0.0.1}
              shm_size: 1m
              ulimits: {nofile: 100}
              pull: true
              platforms: [linux/arm64]
            secrets: [key]
          base: {build: ./base}
        secrets: {token: {file: ./missing}, key: {environment: KEY}}
        """
    )
    base, web = found.builds
    assert (base.image, web.context) == ("s-base", "https://example.com/web.git#main:app")
    assert web.contexts == {"assets": "/assets", "base": "docker-image://s-base", "tools": "docker-image://alpine"}
    assert web.secrets == {"token": "/p/missing", "deploy": b"sesame"}
    assert web.ssh == {"default": "", "git": "/p/keys/git"}
    assert (web.labels, web.network, web.hosts) == ({"tier": "web"}, "host", ("db:10.0.0.1",))
    assert (web.shm_size_bytes, web.ulimits) == (1 << 20, ("nofile=100:100",))
    assert (web.pull, web.platforms) == (True, ("linux/arm64",))
    assert [secret.name for secret in found.secrets] == ["s_key"], "a secret of builds alone is not sent to the swarm"


def test_services_with_the_same_build_share_it() -> None:
    shared, other = stack("services: {web: {build: .}, worker: {build: .}, db: {build: ./db}}").builds
    assert (shared.image, shared.tags, other.tags) == ("s-web", ("s-worker",), ())


@pytest.mark.parametrize(
    ("keys", "reason"),
    [
        ("additional_contexts: ['a=service:web']", "needs its own image"),
        ("additional_contexts: ['a=service:db']", "there is no service 'db'"),
        ("secrets: [other]", "'other' is not declared under secrets"),
        ("secrets: [outside]", "builds cannot read the swarm's secrets"),
    ],
)
def test_a_build_that_lacks_an_input_is_refused(keys: str, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        stack(f"services: {{web: {{build: {{{keys}}}}}}}\nsecrets: {{outside: {{external: true}}}}")


def test_services_start_after_those_that_they_depend_on() -> None:
    found = stack(
        """
        services:
          web: {image: x, depends_on: [app]}
          app: {image: x, depends_on: {db: {condition: service_healthy}, gone: {condition: service_started, required: false}}}
          db: {image: x}
          other: {image: x}
        """
    )
    assert [spec.name for spec in found.services] == ["s_db", "s_other", "s_app", "s_web"]
    assert [(one.service, one.condition) for one in found.services[2].depends_on] == [
        ("s_db", types.DEPENDENCY_CONDITION_HEALTHY)
    ]


def test_a_service_whose_end_others_wait_for_is_a_job() -> None:
    migrated = "depends_on: {migrate: {condition: service_completed_successfully}}"
    migrate, web = stack(
        f"services: {{web: {{image: x, {migrated}}}, migrate: {{image: x, restart: on-failure}}}}"
    ).services
    assert migrate.mode.WhichOneof("mode") == "replicated_job" and web.mode.WhichOneof("mode") == "replicated"
    assert [one.condition for one in web.depends_on] == [types.DEPENDENCY_CONDITION_COMPLETED]
    for keys, reason in (
        ("deploy: {mode: global}", "services.web.depends_on.migrate: only a job completes"),
        ("restart: always", "services.migrate.restart: a job is done when its tasks complete"),
    ):
        with pytest.raises(InvalidArgument, match=reason):
            stack(f"services: {{web: {{image: x, {migrated}}}, migrate: {{image: x, {keys}}}}}")


def test_networks_and_files() -> None:
    found = stack(
        """
        services: {web: {image: x}}
        networks: {back: {internal: true, ipam: {config: [{subnet: 10.9.0.0/24}]}}, out: {external: true}}
        configs: {site: {content: hello}, other: {file: ./other}}
        """,
        files={"/p/other": b"o"},
    )
    networks = {network.name: network for network in found.networks}
    assert networks.keys() == {"s_default", "s_back"} and networks["s_back"].subnet == "10.9.0.0/24"
    assert (found.external, [(one.name, one.data) for one in found.configs]) == (
        [("network", "out")], [("s_site", b"hello"), ("s_other", b"o")],
    )  # fmt: skip


def test_what_docker_compose_config_prints_is_taken() -> None:
    found = stack(
        """
        name: shop
        services:
          db:
            command: null
            entrypoint: null
            image: postgres
            deploy: {resources: {limits: {cpus: 0.5, memory: "67108864"}}, placement: {}}
            healthcheck: {test: [CMD-SHELL, exit 0], timeout: 1m30s}
            mem_limit: "67108864"
            networks: {default: null}
            ports: [{mode: ingress, target: 5432, published: "5432", protocol: tcp}]
            volumes:
              - {type: volume, source: data, target: /data, volume: {}}
              - {type: bind, source: /srv, target: /srv, bind: {create_host_path: true}}
        networks: {default: {name: shop_default, ipam: {}}}
        volumes: {data: {name: shop_data}}
        """
    )
    assert [mount.source for mount in found.services[0].task.container.mounts] == ["shop_data", "/srv"]


def test_a_volume_may_have_copies_on_other_nodes() -> None:
    text = "services: {db: {image: x, volumes: ['rows:/rows', 'cache:/cache']}}\nvolumes:\n  cache:\n  rows: {x-copies: %s}"
    (spec,) = stack(text % "{count: 2, every: 5m, failover: 90s}").volumes
    assert (spec.name, spec.labels[STACK_LABEL], spec.copies.count) == ("s_rows", "s", 2)
    assert (spec.copies.every.seconds, spec.copies.failover.seconds) == (300, 90)
    (spec,) = stack(text % "1").volumes
    assert spec.copies.count == 1 and not spec.copies.HasField("failover")
    with pytest.raises(InvalidArgument, match="the shortest time between two copies is 1s"):
        stack(text % "{count: 1, every: 100ms}")


def test_a_volume_may_have_scheduled_backups() -> None:
    text = "services: {db: {image: x, volumes: ['rows:/rows']}}\nvolumes: {rows: {x-backups: {secret: vault, %s}}}"
    found = stack(text % "to: /backups, schedule: '@hourly', keep: 'last=2,daily=5'")
    plan = found.volumes[0].backups
    assert (plan.target, plan.schedule, plan.keep_last, plan.keep_daily) == ("/backups", "@hourly", 2, 5)
    assert ("secret", "vault") in found.external
    with pytest.raises(InvalidArgument, match="is not a schedule"):
        stack(text % "to: /backups, schedule: often")
    assert stack(text % "to: /backups, keep: {daily: 3}").volumes[0].backups.keep_daily == 3


def test_a_failover_that_cannot_be_so_fast_gets_a_warning() -> None:
    volumes = "volumes: {rows: {x-owner: ann, x-copies: {count: 1, failover: 1s}}}"
    service("volumes: ['rows:/rows']", volumes, problems := Problems())
    assert ["28s" in warning for warning in problems.warnings] == [True]


@pytest.mark.parametrize(
    ("mount", "is_created"),
    [
        ("'/srv:/srv:ro'", True),
        ("{type: bind, source: /srv, target: /srv, bind: {create_host_path: true}}", True),
        ("{type: bind, source: /srv, target: /srv, bind: {create_host_path: false}}", False),
        ("{type: bind, source: /srv, target: /srv}", False),
        ("'/var/run/docker.sock:/s'", False),
    ],
)
def test_a_missing_host_directory_is_created_as_in_compose(mount: str, is_created: bool) -> None:
    assert service(f"volumes: [{mount}]").task.container.mounts[0].create_source == is_created


@pytest.mark.parametrize(
    ("restart", "policy", "meant"),
    [
        ("no", "delay: 1s", "delay: 1s, condition: none"),
        ("on-failure:3", "delay: 1s", "delay: 1s, condition: on-failure, max_attempts: 3"),
        ("on-failure:3", "max_attempts: 5", "condition: on-failure, max_attempts: 5"),
        ("no", "condition: any", "condition: any"),
        ("always", "delay: 1s", "delay: 1s"),
    ],
)
def test_restart_fills_in_a_policy_without_a_condition(restart: str, policy: str, meant: str) -> None:
    deploy = "deploy: {restart_policy: {%s}}"
    assert service(f"restart: '{restart}'\n{deploy % policy}") == service(deploy % meant)


@pytest.mark.parametrize("option", ["strip-path", "Sticky", "basic-auth=staff", "allow=192.0.2.1", "port=80"])
def test_an_option_that_yaml_split_from_its_route_is_refused(option: str) -> None:
    with pytest.raises(InvalidArgument, match="put the whole route in quotes"):
        service(f"x-domains: [a.test/api,{option}]")


@pytest.mark.parametrize(
    ("keys", "others", "advice"),
    [
        ("x-domain: [a.test]", "", "do you mean x-domains?"),
        ("x-schedule: '@daily'", "", "write x-schedule under deploy"),
        ("deploy: {x-shedule: '@daily'}", "", "do you mean x-schedule?"),
        ("deploy: {x-domain: a.test}", "", "write x-domains beside image"),
        ("init: true", "x-relase: {rehearse: true}\nx-restart: 1\nx-base: 1", "do you mean x-release?"),
        ("x-backups: {to: /b}", "", "write x-backups in a volume"),
        ("init: true", "x-rehearse: true", "write rehearse under x-release"),
        ("init: true", "x-allow_egress: [all]", "write allow-egress under x-release"),
        ("init: true", "x-release-policy: {checks: {web: smoke}}", "do you mean x-release?"),
        ("x-domian: [a.test]", "", "do you mean x-domains?"),
        ("x-domain: &anchor [a.test]", "", "do you mean x-domains?"),
        ("init: true", "volumes: {rows: {x-copy: 1}}", "do you mean x-copies?"),
        ("init: true", "volumes: {rows: {x-backup: {to: /b}}}", "do you mean x-backups?"),
        ("labels: {swarm.domain: a.test}", "", "write it under deploy.labels"),
        ("init: true", "x-release: {x-rehearse: true}", "do you mean rehearse?"),
        ("init: true", "x-contxt: production", "do you mean x-context?"),
        ("init: true", "x-copies: 1", "write x-copies in a volume of the top-level volumes"),
        ("x-release-policy: {rehearse: true}", "", "write x-release at the top"),
        ("x-restore: ./restore", "", "write restore under x-clone"),
        ("x-ordered: true", "", "write x-ordered under deploy"),
        ("init: true", "secrets: {key: {content: a, x-sop: true}}", "do you mean x-sops?"),
        ("init: true", "x-list: &list [a]\nx-rehearse: *list", "write rehearse under x-release"),
    ],
)
def test_a_misspelt_or_misplaced_extension_is_refused(keys: str, others: str, advice: str) -> None:
    with pytest.raises(InvalidArgument, match=re.escape(advice)):
        service(keys, others)


@pytest.mark.parametrize(
    ("keys", "others"),
    [
        ("x-environment: {A: b}\nx-secrets: [a]\nx-limits: {cpus: 1}", "x-casaos: {main: web}"),
        ("init: true", "x-release-defaults: &r\n  rehearse: true\nx-checks:\n  web: &web smoke"),
        ("x-common: 1\nx-logging: 1\nx-options: 1\nx-ports: 1", "x-domains: &domains [a.test]"),
        ("x-owner: a\nx-zone: a\nx-readme: a\nx-clone-url: a", "x-container: a\nx-release-notes: a"),
        ("x-backup: &backup {to: /b}\nx-domain: &domain a.test\nx-domains: [*domain]", "x-copy: &copy 1"),
    ],
)
def test_the_users_own_extensions_are_accepted(keys: str, others: str) -> None:
    service(keys, others, problems := Problems())
    assert not problems.warnings


def test_a_key_with_another_name_and_the_fields_of_an_extension_gets_a_warning() -> None:
    service("init: true", "x-pipeline: {rehearse: true}", problems := Problems())
    assert problems.warnings == ["a.yaml:5: x-pipeline: ignored: write x-release at the top of the file"]


def test_every_node_has_dockers_socket() -> None:
    problems = Problems()
    service("volumes: ['/var/run/docker.sock:/var/run/docker.sock']", problems=problems)
    assert not problems.warnings


def test_a_service_uses_the_network_of_another_and_starts_after_it() -> None:
    vpn, web = stack("services: {web: {image: x, network_mode: 'service:vpn'}, vpn: {image: x}}").services
    assert [each.container for each in web.task.networks] == [each.service for each in web.depends_on] == [vpn.name]


def test_a_fixed_address_is_reserved_for_its_service_alone() -> None:
    found = stack(
        """
        services: {dns: {image: x, networks: {back: {ipv4_address: 10.9.0.2}}, pre_start: [{command: prepare}]}}
        networks: {back: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}
        """
    )
    assert [spec.task.networks[0].virtual_ip for spec in found.services] == ["", "10.9.0.2"]
    assert dict(found.networks[0].aux_addresses) == {"service:s_dns": "10.9.0.2"}


@pytest.mark.parametrize("readiness", ["http://a/up", "{url: 'http://a/up', retries: 1}"])
def test_checks_by_url(readiness: str) -> None:
    box = service(
        f"""
        healthcheck: {{x-url: 'tcp://localhost:80'}}
        x-readiness: {readiness}
        x-start-timeout: 0s
        """
    ).task.container
    assert (box.health.url, box.readiness.url) == ("tcp://localhost:80", "http://a/up")
    assert box.HasField("start_timeout")


def test_the_route_check_is_turned_off_outside_the_spec_of_tasks() -> None:
    on, off = service("x-route-check: true"), service("x-route-check: false")
    assert (on.no_route_check, off.no_route_check, on.task) == (False, True, off.task)


def test_a_misspelt_key_with_a_guard_is_refused_because_its_path_could_open() -> None:
    with pytest.raises(InvalidArgument, match="guards would be ignored: do you mean x-domains"):
        service("x-domain: ['a.test/admin,basic-auth=staff']")


OWN_COMMANDS = {
    "check": ("init: true", "x-release: {checks: {web: %s}}"),
    "restore": ("x-clone: {restore: %s}", ""),
}


def own_command(key: str, written: str | list[str], problems: Problems) -> list[str]:
    keys, others = (text.replace("%s", json.dumps(written).replace("$", "$$")) for text in OWN_COMMANDS[key])
    made = stack(f"services:\n  web:\n    image: x\n    {keys}\n{others}", problems)
    return list(made.policy.checks[0].command if made.policy else made.services[0].clone.restore.args)


@pytest.mark.parametrize("key", OWN_COMMANDS)
@pytest.mark.parametrize(
    ("written", "words"),
    [
        ("smoke\n  --all\n", ["smoke", "--all"]),
        ("sh -c 'echo checking'\nfalse", ["sh", "-c", "echo checking", "false"]),
        ("test -n $ROWS", ["test", "-n", "$ROWS"]),
        ('test -n "$(cat rows)"', ["test", "-n", "$(cat rows)"]),
        ("test -n `rows`", ["test", "-n", "`rows`"]),
        ("unittest discover -p test_*.py", ["unittest", "discover", "-p", "test_*.py"]),
        ("smoke # --all", ["smoke", "#", "--all"]),
        (["echo", "checking", "&&", "false"], ["echo", "checking", "&&", "false"]),
    ],
)
def test_a_command_of_our_own_keys_gets_a_warning_if_a_shell_would_read_it_differently(
    key: str, written: str | list[str], words: list[str]
) -> None:
    problems = Problems()
    assert own_command(key, written, problems) == words
    (warning,) = problems.warnings
    assert re.match(r"a.yaml:\d: .*no shell runs this.*write \['sh'", warning)


@pytest.mark.parametrize("key", OWN_COMMANDS)
def test_a_command_of_our_own_keys_is_refused_if_it_has_an_operator_of_the_shell(key: str) -> None:
    with pytest.raises(InvalidArgument, match=r"a.yaml:\d: .*no shell runs this.*write \['sh'"):
        own_command(key, "smoke | tail", Problems())


@pytest.mark.parametrize("key", OWN_COMMANDS)
@pytest.mark.parametrize(
    ("written", "words"),
    [
        ("\nsmoke --all\n", ["smoke", "--all"]),
        ("smoke \\\n  --all\n", ["smoke", "--all"]),
        ("sh -ec '\na\nb'", ["sh", "-ec", "\na\nb"]),
        ('/bin/sh -c "test $ROWS"', ["/bin/sh", "-c", "test $ROWS"]),
        ("""grep "a*$" '$b' c#d""", ["grep", "a*$", "$b", "c#d"]),
    ],
)
def test_a_command_of_our_own_keys_runs_as_written(key: str, written: str, words: list[str]) -> None:
    problems = Problems()
    assert own_command(key, written, problems) == words
    assert not problems.warnings


def test_the_command_of_a_service_may_have_several_lines_as_in_compose() -> None:
    assert service("command: |\n  serve\n  --all $$A").task.container.args == ["serve", "--all", "$A"]


@pytest.mark.parametrize("text", ["```yaml\n%s\n```", "Try this:\n\n```\n%s\n```", "~~~\n%s\n~~~", "%s\n```"])
def test_a_fence_of_markdown_is_named(text: str) -> None:
    with pytest.raises(InvalidArgument, match="is a fence of Markdown; remove"):
        stack(text % "services:\n  web: {image: x}")


@pytest.mark.parametrize(
    "entry",
    ["127.0.0.1:10000-12000:20000-22000/udp", {"published": "10000-12000", "target": "20000-22000", "mode": "host"}],
)
def test_a_long_range_is_one_entry_in_the_spec_and_in_the_printed_file(entry: object) -> None:
    (port,) = service(f"ports: [{json.dumps(entry)}]").ports
    assert (port.published_port, port.target_port, port.further_ports) == (10000, 20000, 2000)
    texts = {"/p/a.yaml": json.dumps({"services": {"web": {"image": "x", "ports": [entry]}}})}
    workspace, read = Workspace(Path("/p"), {}, texts.get), partial(load, ["a.yaml"], name="s")
    (written,) = printed(read(workspace, Problems()), workspace, read, Problems())["services"]["web"]["ports"]
    assert list(service(f"ports: [{json.dumps(written)}]").ports) == [port]
