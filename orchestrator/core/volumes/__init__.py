"""All that the managers know and decide about volumes: where their data is, and which tasks may use it. Pure.

The rule: a task starts without its earlier data only if a user has asked for exactly that. Begin with `locations`, which says
where the data of a slot is. `core.controllers.volumes` carries out the moves.

*Contents* are one set of a volume's files: a node's own volume, a copy on another node, or a backup. Three records say
where data is. A node's report lists its contents, and `Node.given` says whether to trust that report. `Volume.home`
names the volume's *primary node*, the only one on which its tasks run. A slot's tasks show where its other volumes and
directories are, and `Service.slot_data` stores only the locations that cannot be derived from tasks.

    where data is
        locations                       the one answer for a slot, from all of the following
        contents, given_volumes         what the nodes report, and whose reports are trusted
        primary_nodes                   volumes with a primary node; `first_primary_node` chooses it
        slots, slot_data                the node with the data of a slot
        directories, anonymous          data without a named volume; `setting_aside` and `discarding` end anonymous volumes
        users, usage                    the slots and tasks that use a volume

    where a task may start
        admission                       the last check before a task gets a node
        companions, replicas            services and replicas that need one node, or a node each
        writers, single_writers         no second writer; `shared_storage` if several nodes reach the files

    why a task waits
        stranded                        the slots that cannot run where their data is
        waits, anonymous_waits          the status of their tasks
        members, dependents             whose data is at risk if a slot starts empty; `features.findings` words the advice

    how data leaves a node
        departures, groups, targets     what a drain moves, what moves together, and where it may go
        room                            whether a target fits the tasks, with those of other moves
        moves, leftovers                the beginning of a move, and what it leaves behind
        node_data, refusals             what exists only on one node, and keeps that node from leaving
        removed_nodes                   what the managers remember of a removed node

    how data survives a node
        copies, sets                    the nodes with copies, and the volumes that are copied at one moment
        failover, promotion             the contents that take over
        failover_images                 the images that the nodes with copies fetch in advance
        moved_caches                    a cache that has a primary node starts empty instead
        backups/                        when backups are made and read back, and which ones stay
        patterns, slot_declarations     copies and backups for volumes that appear later

    which changes are refused
        emptying, mount_changes         another volume at a path, or other options
        removal                         the removal of a node's contents
"""
