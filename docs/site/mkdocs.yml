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
      - Subjects:
          - guides/servers.md
          - guides/stacks.md
          - guides/services.md
          - guides/secrets.md
          - guides/images.md
          - guides/git.md
          - guides/https.md
          - guides/networks.md
          - guides/volumes.md
          - guides/data.md
          - guides/backups.md
          - guides/availability.md
          - guides/users.md
          - guides/observing.md
          - guides/dashboards.md
          - guides/upgrading.md
  - Reference:
      - Commands: reference/commands.md
      - reference/compose.md
      - reference/kubernetes-fields.md
      - reference/docker.md
      - reference/scripts.md
      - reference/ports-and-files.md
      - reference/security.md
      - reference/metrics.md
      - reference/promises.md
      - reference/performance.md
      - reference/glossary.md
  - Changelog: CHANGELOG.md
  - Internals:
      - internals/architecture.md
      - internals/decisions.md
      - internals/raft.md
      - internals/networking.md
      - internals/extending.md
