"""Recognizes the remote sources of builds and of ADD, by Docker's rules. Pure."""

import re

_SCP_STYLE = re.compile(r"[\w.-]+@[\w.-]+:")  # git@example.com:team/app.git
_USER = re.compile(r"(?<=://)[^/\s]*@")
_SSH_USER = re.compile(r"[\w.-]+@")


def is_http(text: str) -> bool:
    return text.startswith(("http://", "https://"))


def is_git(text: str) -> bool:
    """Whether the text names a Git repository. An HTTP URL names a repository only if its path ends in `.git`."""
    if is_http(text):
        return re.split("[#?]", text)[0].endswith(".git")
    return text.startswith(("git://", "ssh://")) or _SCP_STYLE.match(text) is not None


def is_url(text: str) -> bool:
    return is_http(text) or is_git(text)


def without_credentials(text: str) -> str:
    """Removes the user and password from each URL in the text. The user of an SSH URL is no secret, and stays."""

    def kept(found: re.Match[str]) -> str:
        return found[0] if text.endswith("ssh://", 0, found.start()) and _SSH_USER.fullmatch(found[0]) else ""

    return _USER.sub(kept, text)
