#!/bin/sh
set -e
getent passwd tercet >/dev/null ||
	useradd --system --user-group --no-create-home --home-dir /var/lib/tercet --shell /usr/sbin/nologin tercet
