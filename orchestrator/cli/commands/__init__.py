"""The commands, one module or directory for each group. `cli.command_table` lists them, and each is imported when it runs.

A command parses its flags, makes calls and prints. Code that several groups need belongs in another directory of `cli`.
"""
