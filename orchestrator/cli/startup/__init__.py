"""What `main` sets up before a command runs: late imports, the conversion of values, streams and shell completion."""
