# The .deb and .rpm packages. deploy/package/pack sets the variables.
name: tercet
version: ${VERSION}
version_schema: none
arch: ${ARCH}
section: database
maintainer: Tercet maintainers
license: Apache-2.0
description: |-
  Durable message queue replicated across three zones
  Tercet serves the Vercel Queues HTTP protocol and Valkey streams from one replicated log.
contents:
  - {src: "${BINARY}", dst: /usr/bin/tercet, expand: true, file_info: {mode: 0755}}
  - {src: examples/tercet.service, dst: /usr/lib/systemd/system/tercet.service, file_info: {mode: 0644}}
  - {src: examples/tercet-backup.service, dst: /usr/lib/systemd/system/tercet-backup.service, file_info: {mode: 0644}}
  - {src: examples/tercet-backup.timer, dst: /usr/lib/systemd/system/tercet-backup.timer, file_info: {mode: 0644}}
  - {src: deploy/package/tercet.yaml, dst: /etc/tercet.yaml, type: config|noreplace, file_info: {mode: 0640, group: tercet}}
  - {src: deploy/package/needrestart.conf, dst: /etc/needrestart/conf.d/tercet.conf, type: config, packager: deb, file_info: {mode: 0644}}
  - {dst: /etc/tercet, type: dir, file_info: {mode: 0750, group: tercet}}
  - {src: examples/node.yaml, dst: /usr/share/doc/tercet/examples/tercet.yaml, file_info: {mode: 0644}}
  - {src: deploy/prometheus/*.yml, dst: /usr/share/tercet/prometheus/, file_info: {mode: 0644}}
  - {src: deploy/grafana/*.json, dst: /usr/share/tercet/grafana/, file_info: {mode: 0644}}
  - {src: docs/*.md, dst: /usr/share/doc/tercet/, file_info: {mode: 0644}}
  - {src: docs/development/*.md, dst: /usr/share/doc/tercet/development/, file_info: {mode: 0644}}
  - {src: LICENSE, dst: /usr/share/doc/tercet/copyright, file_info: {mode: 0644}}
scripts:
  preinstall: deploy/package/preinstall.sh
  postinstall: deploy/package/reload.sh
  preremove: deploy/package/preremove.sh
  postremove: deploy/package/reload.sh
overrides:
  # useradd, which runs before the files are unpacked.
  deb:
    depends: [passwd]
    recommends: [ca-certificates]
  rpm:
    depends: [shadow-utils]
