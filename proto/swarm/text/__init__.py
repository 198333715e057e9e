"""Text that users write or read: decoding, regular expressions, signals, escaping, expiry times and commands in advice."""
