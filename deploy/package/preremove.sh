#!/bin/sh
# dpkg passes "remove" and rpm passes 0 when the package is removed and not upgraded. The data directory stays.
set -e
case "$1" in
remove | 0)
	if [ -d /run/systemd/system ]; then
		systemctl disable --now tercet-backup.timer tercet.service
	fi
	;;
esac
