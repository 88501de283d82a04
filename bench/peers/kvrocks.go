package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
)

// kvrocks runs Apache Kvrocks as one primary and two replicas, with RocksDB's write-ahead log fsynced on each write.
type kvrocks struct{}

func (kvrocks) name() string { return sysKvrocks }

func (kvrocks) promise() string {
	return "fsynced on the primary: `rocksdb.write_options.sync yes`. Its clients do not wait for the two replicas"
}

func (kvrocks) binary() (string, error) { return which("kvrocks", cached("kvrocks/bin/kvrocks")) }

func (k kvrocks) missing() string {
	if _, err := k.binary(); err != nil {
		return ".ci/deps report"
	}
	return ""
}

func (k kvrocks) start(ctx context.Context, h *host, dir string) (_ cluster, err error) {
	binary, err := k.binary()
	if err != nil {
		return nil, err
	}
	ports, err := freePorts(1 + redisReplicas)
	if err != nil {
		return nil, err
	}
	// The output looks like "kvrocks version 2.14.0 (commit …)".
	version, _, _ := strings.Cut(commandVersion(ctx, binary, "--version"), " (")
	c := &redisCluster{product: strings.Replace(version, "kvrocks version", "Kvrocks", 1)}
	defer c.stopOnError(&err)
	for i, port := range ports {
		args := []string{
			"--bind", "127.0.0.1", "--port", strconv.Itoa(port), "--dir", ".", "--log-dir", "stdout",
			"--rocksdb.write_options.sync", "yes",
			"--rocksdb.block_cache_size", "768", // MiB; with its write buffers, as much as Tercet's default --memory
		}
		if i > 0 {
			args = append(args, "--slaveof", fmt.Sprint("127.0.0.1 ", ports[0]))
		}
		if err := c.launch(ctx, h, dir, fmt.Sprint(sysKvrocks, i+1), port, binary, args); err != nil {
			return nil, err
		}
	}
	// WAIT counts the replicas that have the last write, so there must be one.
	if _, err := redisCommand(ctx, c.addrs[0], "SET", "started", "1"); err != nil {
		return nil, err
	}
	return c, c.awaitReplicas(ctx)
}
