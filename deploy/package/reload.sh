#!/bin/sh
# Never starts or restarts the service: a first start bootstraps a cluster, and nodes must restart one at a time.
set -e
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
fi
