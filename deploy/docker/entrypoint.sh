#!/bin/sh
# The entry point of the target "valkey", and also its valkey-server and redis-server.
set -f
case "${0##*/} ${1:--}" in
"valkey-server "* | "redis-server "* | "docker-entrypoint.sh -"* | *.conf)
	exec tercet valkey-server "$@" $VALKEY_EXTRA_FLAGS
	;;
esac
exec "$@"
