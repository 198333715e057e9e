"""An SSH agent with a new key, and an SSH server on loopback that serves one Git repository to that key."""

import os
import socket
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import paramiko

TIMEOUT = 60


@contextmanager
def ssh_agent(directory: Path) -> Iterator[tuple[Path, str]]:
    """Yields the agent's socket and the public key."""
    path, key = directory / "agent", directory / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    with subprocess.Popen(["ssh-agent", "-d", "-a", path], stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as agent:
        try:
            assert agent.stdout is not None and agent.stdout.readline(), "it prints once it has its socket"
            subprocess.run(["ssh-add", "-q", key], env={**os.environ, "SSH_AUTH_SOCK": str(path)}, check=True)
            yield path, key.with_suffix(".pub").read_text().split()[1]
        finally:
            agent.kill()


class _Policy(paramiko.ServerInterface):
    def __init__(self, key: str) -> None:
        self.key = key
        self.started = threading.Event()

    def get_allowed_auths(self, username: str) -> str:
        return "publickey"

    def check_auth_publickey(self, username: str, key: paramiko.PKey) -> int:
        return paramiko.AUTH_SUCCESSFUL if key.get_base64() == self.key else paramiko.AUTH_FAILED

    def check_channel_request(self, kind: str, chanid: int) -> int:
        return paramiko.OPEN_SUCCEEDED

    def check_channel_exec_request(self, channel: paramiko.Channel, command: bytes) -> bool:
        self.started.set()
        return True


def _upload_pack(channel: paramiko.Channel, repository: Path) -> None:
    ours, theirs = socket.socketpair()

    def pass_input() -> None:
        with suppress(OSError):
            while data := channel.recv(65536):
                ours.sendall(data)
            ours.shutdown(socket.SHUT_WR)

    with ours, subprocess.Popen(["git", "upload-pack", repository], stdin=theirs, stdout=theirs) as git:
        theirs.close()
        threading.Thread(target=pass_input, daemon=True).start()
        while data := ours.recv(65536):
            channel.sendall(data)
        channel.send_exit_status(git.wait())
        channel.close()


@contextmanager
def serving_over_ssh(repository: Path, key: str) -> Iterator[int]:
    """Yields the port."""
    host_key = paramiko.ECDSAKey.generate()

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            policy = _Policy(key)
            with paramiko.Transport(self.request) as transport:
                transport.add_server_key(host_key)
                transport.start_server(threading.Event(), policy)
                channel = transport.accept(TIMEOUT)
                if channel is not None and policy.started.wait(TIMEOUT):
                    _upload_pack(channel, repository)
                    transport.join(TIMEOUT)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
