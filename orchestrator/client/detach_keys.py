"""The keys that detach a terminal from a command, which then continues."""

from swarm.basics.errors import InvalidArgument

_CONTROL_CHARACTERS = "@[\\]^_"


def keys(text: str) -> bytes:
    """Converts `ctrl-p,ctrl-q` to the bytes that these keys send. Raises InvalidArgument."""
    found = bytearray()
    if not text:
        return b""
    for key in text.split(","):
        character = key.removeprefix("ctrl-")
        is_one = len(character) == 1 and character.isascii()
        if is_one and character == key:
            found += key.encode()
        elif is_one and (character.isalpha() or character in _CONTROL_CHARACTERS):
            found.append(ord(character.upper()) & 0x1F)
        else:
            raise InvalidArgument(
                f"--detach-keys {text!r}: write keys with commas between them, each one character or ctrl- and a letter"
            )
    return bytes(found)


class DetachKeys:
    """Finds the keys that detach from a command in the user's input. Holds back the first of them until the next key."""

    def __init__(self, sequence: bytes) -> None:
        self._sequence = sequence
        self._found = 0

    def feed(self, data: bytes) -> tuple[bytes, bool]:
        """Returns the input for the command, and whether the user typed all detach keys."""
        if not self._sequence:
            return data, False
        passed = bytearray()
        for byte in data:
            if byte != self._sequence[self._found]:
                passed += self._sequence[: self._found]
                self._found = 0
            if byte != self._sequence[self._found]:
                passed.append(byte)
                continue
            self._found += 1
            if self._found == len(self._sequence):
                return bytes(passed), True
        return bytes(passed), False
