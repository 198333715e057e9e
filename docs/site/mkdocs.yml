# `./dev docs` builds the manual with this file.
site_name: swarmctl
docs_dir: ..
site_dir: ../../build/docs
exclude_docs: /site/
use_directory_urls: false
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
hooks: [hooks.py]
theme:
  name: material
  font: false  # the site loads nothing from other hosts
  features: [navigation.tabs, navigation.sections, navigation.footer, content.code.copy, search.highlight]
markdown_extensions:
  - pymdownx.superfences
  - toc: {permalink: true}
nav:
  - Home: index.md
  - Guides:
      - Your first year:
          - guides/lab.md
          - guides/going-live.md
          - guides/releasing.md
          - guides/troubleshooting.md
          - guides/total-loss.md
      - Start:
          - guides/daily.md
          - guides/servers.md
          - guides/moving.md
      - Deploy:
          - guides/stacks.md
          - guides/git.md
          - guides/previews.md
          - guides/kubernetes.md
          - guides/services.md
          - guides/jobs.md
          - guides/clusters.md
          - guides/secrets.md
          - guides/https.md
          - guides/networks.md
          - guides/volumes.md
          - guides/plugins.md
          - guides/images.md
          - guides/signed-images.md
          - guides/containers.md
      - Operate:
          - guides/production.md
          - guides/availability.md
          - guides/security.md
          - guides/teams.md
          - guides/console.md
          - guides/access.md
          - guides/encryption.md
          - guides/observing.md
          - guides/monitoring.md
          - guides/backups.md
          - guides/upgrading.md
  - Reference:
      - Commands: reference/commands.md
      - Limits: reference/limits.md
      - Metrics: reference/metrics.md
      - reference/promises.md
      - reference/exit-codes.md
      - reference/docker.md
      - reference/grpc.md
      - reference/compose.md
      - reference/kubernetes.md
      - reference/kubernetes-fields.md
      - reference/sops.md
      - reference/releases.md
      - reference/git.md
      - reference/clones.md
      - reference/services.md
      - reference/clusters.md
      - reference/logs.md
      - reference/https.md
      - reference/failover.md
      - reference/networking.md
      - reference/encryption.md
      - reference/volumes.md
      - reference/copies.md
      - reference/plugins.md
      - reference/backups.md
      - reference/recovery.md
      - reference/images.md
      - reference/signed-images.md
      - reference/builds.md
      - reference/containers.md
      - reference/hosts.md
      - reference/labs.md
      - reference/firewalls.md
      - reference/teams.md
      - reference/identity.md
      - reference/compromised-hosts.md
      - reference/users.md
      - reference/console.md
      - reference/observing.md
      - reference/audit.md
      - reference/monitoring.md
      - reference/console-pages.md
      - reference/dashboards.md
      - reference/performance.md
      - reference/glossary.md
  - Changelog: CHANGELOG.md
  - Internals:
      - internals/architecture.md
      - internals/managers.md
      - internals/agent.md
      - internals/lookup.md
      - internals/decisions.md
      - internals/extending.md
      - internals/debugging.md
      - internals/raft.md
      - internals/networking.md
      - internals/mesh.md
      - internals/identity.md
      - internals/costs.md
      - internals/docker-py.md
