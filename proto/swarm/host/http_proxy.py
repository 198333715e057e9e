"""Reads the variables that name an HTTP proxy."""

from collections.abc import Mapping

_NAMES = ("http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy")


def proxy_settings(variables: Mapping[str, str]) -> dict[str, str]:
    """The values that are set, by the names in lower case. As for curl, lower case wins if both are set."""
    values = {name: variables.get(name) or variables.get(name.upper()) for name in _NAMES}
    return {name: value for name, value in values.items() if value}


def proxy_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """The variables about a proxy, each in upper and lower case, because programs differ in what they read."""
    return {spelling: value for name, value in proxy_settings(variables).items() for spelling in (name.upper(), name)}
