"""Text that users write or read: decoding, regular expressions, names of signals, escaping, and the commands in advice."""
