"""The `swarmctl` command line.

    main, startup/, completion    the entry point, late loading of commands, shell completion
    command_table, commands/      the list of all commands, and the commands
    invocation, container_host    what most commands need: the session, arguments, the host of standalone containers
    hints                         the right command for a user who gave a service or stack instead of a container
    flags/, objects/              flags, and ways to list and remove objects, that several commands share
    formatting/, progress/        output
    builds/, images/, pushing/    building and sending images
    interactive/                  terminals in containers
    watching/                     `swarmctl watch`
    report/                       the archive of `swarmctl doctor --report`

The CLI reaches the daemons only through `orchestrator.client`.
"""
