"""The system call filter, asked as the kernel would ask it."""

import errno
import socket
from typing import Any

import pytest
from swarm.host import seccomp

from agent.runtime.spec.document import DEFAULT_CAPABILITIES

# What no container with the default capabilities may call: it reaches the host, its kernel, or things without a namespace.
# A call may only leave this list if Docker's default profile allows it.
REFUSED = """
acct add_key bpf clock_settime clone3 create_module delete_module fanotify_init finit_module fsconfig fsmount fsopen fspick
get_mempolicy init_module io_uring_enter io_uring_register io_uring_setup ioperm iopl kcmp kexec_file_load kexec_load keyctl
lookup_dcookie mbind migrate_pages mount mount_setattr move_mount move_pages nfsservctl open_by_handle_at open_tree
perf_event_open pidfd_getfd pivot_root process_madvise quotactl quotactl_fd reboot request_key set_mempolicy setdomainname
sethostname setns settimeofday stime swapoff swapon sysfs syslog umount umount2 unshare uselib userfaultfd ustat vhangup vm86
vm86old _sysctl
"""
MACHINES = ("x86_64", "aarch64", "armv7l", "ppc64le", "s390x", "riscv64")
NEW_USER_NAMESPACE = 0x10000000


def allows(
    name: str, *arguments: int, capabilities: tuple[str, ...] = DEFAULT_CAPABILITIES, machine: str = "x86_64"
) -> bool:
    """Whether the filter lets the call pass; rules are joined by "or"."""
    rules = seccomp.profile(capabilities, machine)["syscalls"]
    return any(
        rule["action"] == "SCMP_ACT_ALLOW" and all(_holds(condition, arguments) for condition in rule.get("args", ()))
        for rule in rules
        if name in rule["names"]
    )


def _holds(condition: dict[str, Any], arguments: tuple[int, ...]) -> bool:
    argument = arguments[condition["index"]]
    if condition["op"] == "SCMP_CMP_MASKED_EQ":
        return argument & condition["value"] == condition["valueTwo"]
    assert condition["op"] == "SCMP_CMP_EQ"
    return bool(argument == condition["value"])


@pytest.mark.parametrize("machine", MACHINES)
def test_the_reference_list_of_calls_is_refused(machine: str) -> None:
    assert [name for name in REFUSED.split() if allows(name, machine=machine)] == []


def test_ordinary_programs_find_what_they_call() -> None:
    ordinary = "accept4 chroot close connect epoll_wait execve fork futex kill mmap openat prctl ptrace read setuid"
    assert [name for name in ordinary.split() if not allows(name)] == []


def test_only_the_refused_socket_families_cannot_be_opened() -> None:
    families = range(46)  # AF_MAX
    assert {family for family in families if not allows("socket", family)} == {38, socket.AF_VSOCK}
    # The kernel reads an int, the filter the whole register.
    assert not allows("socket", 1 << 32 | 38)


def test_new_namespaces_need_the_capability() -> None:
    assert allows("clone", 0) and not allows("clone", NEW_USER_NAMESPACE)
    assert allows("clone", NEW_USER_NAMESPACE, 0, machine="s390x") and not allows(
        "clone", 0, NEW_USER_NAMESPACE, machine="s390x"
    )
    assert allows("clone", NEW_USER_NAMESPACE, capabilities=("CAP_SYS_ADMIN",))


def test_capabilities_widen_the_filter() -> None:
    administrator = ("CAP_SYS_ADMIN",)
    assert all(allows(name, capabilities=administrator) for name in ("mount", "bpf", "setns", "clone3"))
    assert not allows("reboot", capabilities=administrator) and allows("reboot", capabilities=("CAP_SYS_BOOT",))


def test_refusals_say_what_libraries_expect() -> None:
    profile = seccomp.profile((), "x86_64")

    def error(name: str, *arguments: int) -> int:
        rules = [rule for rule in profile["syscalls"] if name in rule["names"]]
        fitting = [rule for rule in rules if all(_holds(condition, arguments) for condition in rule.get("args", ()))]
        return int(fitting[0]["errnoRet"] if fitting else profile["defaultErrnoRet"])

    assert [name for name in REFUSED.split() if error(name) != errno.EPERM] == ["clone3"]
    assert error("clone", NEW_USER_NAMESPACE) == error("socket", socket.AF_VSOCK) == errno.EPERM
    assert error("clone3") == error("call_of_a_future_kernel") == errno.ENOSYS
    assert "architectures" not in seccomp.profile((), "unheard-of")
