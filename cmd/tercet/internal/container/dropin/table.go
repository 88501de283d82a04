package dropin

import (
	"fmt"
	"strings"

	"tercet.dev/tercet/engine/kv"
)

// row describes a directive that Tercet does not obey. Those that it obeys are in parser.obey.
type row struct {
	// ignored is why the directive has no effect, and refused why it stops the start.
	ignored, refused string
	// harmless is the value with which a refused directive is ignored.
	harmless string
}

const (
	oneNode   = "this image runs one node"
	usersHint = "put all users into an ACL file, and set TERCET_VALKEY_ACL to its path"
	tlsHint   = "set TERCET_TLS_CERT and TERCET_TLS_KEY, which turn on TLS for the Valkey port"
)

// table has the directives of Valkey 9.1, and those that files written for Redis have besides. It uses no patterns, under which a
// misspelt cluster-enabled or tls-port would pass.
var table = expand(map[row]string{
	{ignored: "every write is on disk before its reply"}: `appendonly appendfsync save stop-writes-on-bgsave-error
		appenddirname appendfilename dbfilename no-appendfsync-on-rewrite auto-aof-rewrite-min-size auto-aof-rewrite-percentage
		aof-load-truncated aof-load-corrupt-tail-max-size aof-rewrite-incremental-fsync aof-timestamp-enabled aof-use-rdb-preamble
		rdb-del-sync-files rdb-save-incremental-fsync rdb-version-check rdbchecksum rdbcompression sanitize-dump-payload
		shutdown-on-sigint shutdown-on-sigterm shutdown-timeout`,
	{ignored: "keys are stored on disk and never evicted"}: `maxmemory maxmemory-policy maxmemory-samples maxmemory-eviction-tenacity
		lfu-decay-time lfu-log-factor`,
	{ignored: "idle connections stay open, and dead ones are detected"}:  `timeout tcp-keepalive`,
	{ignored: "the password and TERCET_INSECURE decide who may connect"}: `protected-mode`,
	{ignored: fmt.Sprintf("there are always %d", kv.Databases)}:          `databases`,
	{ignored: "Tercet has its own limits"}: `maxclients maxmemory-clients client-output-buffer-limit client-query-buffer-limit
		proto-max-bulk-len lua-time-limit busy-reply-threshold tracking-table-max-keys acllog-max-len tcp-backlog
		max-new-connections-per-cycle max-new-tls-connections-per-cycle`,
	{ignored: "the log goes to the container's output"}: `logfile log-format log-timestamp-format syslog-enabled syslog-facility syslog-ident
		always-show-logo hide-user-data-from-log ignore-warnings crash-log-enabled crash-memcheck-enabled`,
	{ignored: "Tercet has its own metrics"}: `slowlog-log-slower-than slowlog-max-len latency-monitor-threshold latency-tracking
		latency-tracking-info-percentiles commandlog-execution-slower-than commandlog-slow-execution-max-len
		commandlog-large-reply-max-len commandlog-large-request-max-len commandlog-reply-larger-than commandlog-request-larger-than`,
	{ignored: "they apply to Valkey's own process"}: `hz dynamic-hz activerehashing active-expire-effort activedefrag
		active-defrag-cycle-max active-defrag-cycle-min active-defrag-cycle-us active-defrag-ignore-bytes active-defrag-max-scan-fields
		active-defrag-threshold-lower active-defrag-threshold-upper jemalloc-bg-thread disable-thp oom-score-adj oom-score-adj-values
		io-threads io-threads-do-reads events-per-io-thread prefetch-batch-max-size mptcp socket-mark-id bind-source-addr
		aof-rewrite-cpulist aof_rewrite_cpulist bgsave-cpulist bgsave_cpulist bio-cpulist bio_cpulist server-cpulist server_cpulist
		lazyfree-lazy-eviction lazyfree-lazy-expire lazyfree-lazy-server-del lazyfree-lazy-user-del lazyfree-lazy-user-flush
		hash-max-listpack-entries hash-max-listpack-value hash-max-ziplist-entries hash-max-ziplist-value hash-seed hll-sparse-max-bytes
		list-compress-depth list-max-listpack-size list-max-ziplist-size list-max-ziplist-entries list-max-ziplist-value
		set-max-intset-entries set-max-listpack-entries set-max-listpack-value stream-node-max-bytes stream-node-max-entries
		zset-max-listpack-entries zset-max-listpack-value zset-max-ziplist-entries zset-max-ziplist-value
		pidfile supervised set-proc-title proc-title-template locale-collate extended-redis-compatibility lua-replicate-commands
		enable-debug-command enable-module-command enable-protected-configs unixsocketgroup unixsocketperm
		rdma-bind rdma-completion-vector rdma-rx-size`,
	{ignored: oneNode}: `masterauth masteruser primaryauth primaryuser availability-zone dual-channel-replication-enabled
		min-replicas-max-lag min-slaves-max-lag propagation-error-behavior repl-backlog-size repl-backlog-ttl repl-disable-tcp-nodelay
		repl-diskless-load repl-diskless-sync repl-diskless-sync-delay repl-diskless-sync-max-replicas repl-mptcp
		repl-ping-replica-period repl-ping-slave-period repl-timeout replica-announce-ip replica-announce-port replica-announced
		replica-full-sync-buffer-limit replica-ignore-disk-write-errors replica-ignore-maxmemory replica-lazy-flush replica-priority
		replica-read-only replica-serve-stale-data slave-announce-ip slave-announce-port slave-ignore-maxmemory slave-lazy-flush
		slave-priority slave-read-only slave-serve-stale-data slot-migration-max-failover-repl-bytes
		cluster-allow-pubsubshard-when-down cluster-allow-reads-when-down cluster-allow-replica-migration cluster-announce-bus-port
		cluster-announce-client-ipv4 cluster-announce-client-ipv6 cluster-announce-client-port cluster-announce-client-tls-port
		cluster-announce-hostname cluster-announce-human-nodename cluster-announce-ip cluster-announce-port cluster-announce-tls-port
		cluster-blacklist-ttl cluster-config-file cluster-config-save-behavior cluster-databases cluster-link-sendbuf-limit
		cluster-manual-failover-timeout cluster-migration-barrier cluster-node-timeout cluster-port cluster-preferred-endpoint-type
		cluster-replica-no-failover cluster-replica-validity-factor cluster-require-full-coverage cluster-slave-no-failover
		cluster-slave-validity-factor cluster-slot-migration-log-max-len cluster-slot-stats-enabled`,
	{ignored: "there is no tls-port"}: `tls-auth-clients tls-auth-clients-user tls-auto-reload-interval tls-ca-cert-dir tls-ca-cert-file
		tls-cert-file tls-ciphers tls-ciphersuites tls-client-cert-file tls-client-key-file tls-client-key-file-pass tls-cluster
		tls-dh-params-file tls-key-file tls-key-file-pass tls-prefer-server-ciphers tls-protocols tls-replication
		tls-session-cache-size tls-session-cache-timeout tls-session-caching`,

	{refused: oneNode}:                                            `sentinel`,
	{refused: oneNode, harmless: "no one"}:                        `replicaof slaveof`,
	{refused: oneNode, harmless: "no"}:                            `cluster-enabled`,
	{refused: oneNode, harmless: "0"}:                             `min-replicas-to-write min-slaves-to-write`,
	{refused: usersHint}:                                          `aclfile`,
	{refused: usersHint, harmless: "resetchannels"}:               `acl-pubsub-default`,
	{refused: tlsHint, harmless: "0"}:                             `tls-port`,
	{refused: "clients must use TCP"}:                             `unixsocket`,
	{refused: "clients must use TCP", harmless: "0"}:              `rdma-port`,
	{refused: "Tercet has no modules"}:                            `loadmodule`,
	{refused: "the node stays in the foreground", harmless: "no"}: `daemonize`,
	{refused: "keys always expire on time", harmless: "no"}:       `import-mode`,
	{refused: "TERCET_FLUSH_ALLOWED=false disables FLUSHALL and FLUSHDB; to deny other commands, " + usersHint}: `rename-command`,
})

func expand(groups map[row]string) map[string]row {
	rows := map[string]row{}
	for r, names := range groups {
		if r.harmless != "" {
			r.ignored = "the value is the default"
		}
		for name := range strings.FieldsSeq(names) {
			rows[name] = r
		}
	}
	return rows
}
