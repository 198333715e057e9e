"""Quotes the errors of identity providers, for managers, the console and `swarmctl`. Pure."""

from collections.abc import Iterable, Mapping

MAX_EXPLANATION = 600  # characters


def explanation(error: Mapping[str, object], hidden: Iterable[str] = ()) -> str:
    """The code and the description of an OAuth error, in one printable line. Empty if it has neither.

    Anybody can start a login and read this. So it lacks the secrets in `hidden`, even if the provider repeats them."""
    text = ": ".join(str(error[key]) for key in ("error", "error_description") if error.get(key))
    for secret in filter(None, hidden):
        text = text.replace(secret, "(secret)")
    printable = "".join(character if character.isprintable() else " " for character in text[:MAX_EXPLANATION])
    return " ".join(printable.split())
