"""Text that users write or read: regular expressions, names of signals, escaping, and the commands in advice."""
