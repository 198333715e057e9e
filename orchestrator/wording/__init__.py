"""The words in which the CLI and the console describe times, sizes, objects and changes. Pure: it prints nothing."""
