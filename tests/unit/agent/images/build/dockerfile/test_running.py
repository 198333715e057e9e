"""RUN and its mounts."""

import pytest

from agent.images.build.graph import (
    BaseImage,
    BindMount,
    CacheMount,
    Context,
    Mount,
    Run,
    SecretMount,
    SshMount,
    TmpfsMount,
)
from tests.support.images.dockerfile_plans import AMD64, PATH, last, planned, refusal

IMAGE = BaseImage("image", AMD64)


def test_a_step_has_the_stages_user_directory_and_environment() -> None:
    run = last(Run, 'USER u\nWORKDIR /w\nENV A=1\nRUN --network=none --security=sandbox ["echo", "$A"]')
    assert run == Run(("echo", "$A"), (PATH, "A=1"), "/w", "u", AMD64, network="none")


@pytest.mark.parametrize(
    ("written", "mount"),
    [
        ("target=.", BindMount("/app", Context())),
        ("type=bind,source=../a.json,dst=a.json,rw", BindMount("/app/a.json", Context(), "/a.json", writable=True)),
        ('from=image,src=/bin,target="/a b",ro=false', BindMount("/a b", IMAGE, "/bin", writable=True)),
        ("'type=tmpfs,\"target=/a,b\",size=1m'", TmpfsMount("/a,b", 1 << 20)),
        ("type=cache,target=/$X/", CacheMount("/x", "/x")),
        (
            "type=cache,target=c,id=i-$X,sharing=locked,ro,from=image,source=s,mode=0700,uid=1,gid=2",
            CacheMount("/app/c", "i-x", "locked", True, IMAGE, "/s", 0o700, 1, 2),
        ),
        ("type=secret,id=token", SecretMount("/run/secrets/token", "token")),
        ("type=secret,target=.npmrc,required,uid=5", SecretMount("/app/.npmrc", ".npmrc", required=True, uid=5)),
        ("type=secret,id=t,env=TOKEN", SecretMount("", "t", "TOKEN")),
        ("type=secret,id=t,env=TOKEN,target=/t", SecretMount("/t", "t", "TOKEN")),
        ("type=ssh", SshMount("/run/buildkit/ssh_agent.0")),
        ("type=ssh,id=work,target=/s,required=true,mode=666", SshMount("/s", "work", True, 0o666)),
    ],
)
def test_mounts(written: str, mount: Mount) -> None:
    assert last(Run, f"WORKDIR /app\nARG X=x\nRUN --mount={written} true").mounts == (mount,)


def test_a_namespace_separates_caches() -> None:
    run = last(Run, "RUN --mount=type=cache,target=/c,id=i true", build_args={"BUILDKIT_CACHE_MOUNT_NS": "n"})
    assert run.mounts == (CacheMount("/c", "n/i"),)


def test_an_option_that_docker_ignores_gets_a_warning() -> None:
    warnings = planned("FROM a\nRUN --mount=target=/a,id=b true").warnings
    assert warnings == ("Dockerfile:2: the option id has no effect on a bind mount",)


@pytest.mark.parametrize(
    ("flag", "message"),
    [
        ("--security=insecure", "RUN supports only --security=sandbox"),
        ("--device=vendor.example/gpu", "RUN --device is not supported"),
        ("--network=bridge", "--network must be one of"),
        ("--mount=type=volume,target=/a", "'volume' is not a type of mount"),
        ("--mount=type=cache", "a mount needs a target"),
        ("--mount=target=/a,uid=1", "a bind mount has no option 'uid'"),
        ("--mount=target=/a,z", "the mount option 'z' needs a value"),
        ("--mount=target=/a,rw=maybe", "the mount option rw must be true or false"),
        ("--mount=type=cache,target=/a,sharing=no", "sharing must be one of"),
        ("--mount=type=cache,target=/a,mode=999", "the mode '999' is not valid"),
        ("--mount=type=cache,target=/a,uid=app", "uid 'app' is not a number"),
        ("--mount=type=secret,env=A", "a secret mount needs an id or a target"),
    ],
)
def test_bad_flags_are_refused(flag: str, message: str) -> None:
    assert refusal(f"FROM a\nRUN {flag} true").startswith(f"Dockerfile:2: {message}")
