package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"tercet.dev/tercet/bench"
)

// postgres runs PostgreSQL as one primary whose commits wait for two standbys.
type postgres struct {
	// rtt is added to each round trip between the primary and a standby.
	rtt time.Duration
}

// postgresPool is the number of connections of BullMQ's queue, and of its worker. bench/README.md explains it and postgresSettings.
const postgresPool = 25

var postgresSettings = []string{
	"listen_addresses=127.0.0.1", "unix_socket_directories=", "shared_buffers=1GB", "max_wal_size=8GB", "max_connections=300",
}

// nobody is the user and group as which root runs Postgres.
const nobody = 65534

func (postgres) name() string { return sysPostgres }

func (postgres) promise() string {
	return "fsynced on all three: `synchronous_commit = on` with two synchronous standbys, also in the row “no WAIT”"
}

// programs returns the directory of Postgres's programs.
func (postgres) programs() (string, error) {
	installed := cached("postgres/bin/postgres")
	if os.Geteuid() == 0 {
		installed = "/var/cache/tercet/postgres/bin/postgres"
	}
	server, err := which(installed)
	return filepath.Dir(server), err
}

func (p postgres) missing() string {
	if _, err := p.programs(); err != nil {
		return ".ci/deps report"
	}
	return ""
}

type postgresCluster struct {
	servers
	programs, dir string
	// port is the primary's.
	port int
}

func (p postgres) start(ctx context.Context, h *host, dir string) (_ cluster, err error) {
	c := &postgresCluster{dir: dir}
	if c.programs, err = p.programs(); err != nil {
		return nil, err
	}
	ports, err := freePorts(3)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	if os.Geteuid() == 0 {
		if err := errors.Join(os.Chmod(filepath.Dir(dir), 0o711), os.Chown(dir, nobody, nobody)); err != nil {
			return nil, err
		}
	}
	// The output looks like "postgres (PostgreSQL) 18.1".
	version := commandVersion(ctx, filepath.Join(c.programs, "postgres"), "--version")
	c.product, c.port = strings.Replace(version, "postgres (PostgreSQL)", "Postgres", 1), ports[0]
	defer func() {
		if err != nil {
			c.stop()
		}
	}()
	primary, err := h.link(loopback(c.port), p.rtt, nil)
	if err != nil {
		return nil, err
	}
	for i, port := range ports {
		name := fmt.Sprint(sysPostgres, i+1)
		create := []string{"pg_basebackup", "--dbname", postgresURL(primary), "--write-recovery-conf", "--checkpoint", "fast"}
		if i == 0 {
			create = []string{"initdb", "--username", "bench", "--auth", "trust", "--no-locale", "--encoding", "UTF8"}
		}
		if err := ownDirectory(filepath.Join(dir, name)); err != nil {
			return nil, err
		}
		if _, err := c.output(ctx, append(create, "--no-sync", "--pgdata", name)...); err != nil {
			return nil, err
		}
		if err := c.launch(ctx, h, name, port); err != nil {
			return nil, err
		}
	}
	return c, c.processes[0].Await(ctx, "both standbys are synchronous", func() error {
		count, err := c.query(ctx, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync' AND state = 'streaming'")
		if err == nil && count != "2" {
			err = fmt.Errorf("%s are", count)
		}
		return err
	})
}

// ownDirectory gives Postgres's user a data directory, which may be a mount point.
func ownDirectory(dir string) error {
	err := errors.Join(os.MkdirAll(dir, 0o700), os.Chmod(dir, 0o700))
	if err == nil && os.Geteuid() == 0 {
		err = os.Chown(dir, nobody, nobody)
	}
	return err
}

func (c *postgresCluster) launch(ctx context.Context, h *host, name string, port int) error {
	words := []string{"postgres", "-D", name, "-p", strconv.Itoa(port), "--cluster_name=" + name, "--synchronous_standby_names=2 (postgres2, postgres3)"}
	for _, setting := range postgresSettings {
		words = append(words, "-c", setting)
	}
	words = c.command(words)
	p, err := h.start(c.dir, name, nil, words[0], words[1:]...)
	if err != nil {
		return err
	}
	c.processes = append(c.processes, p)
	return p.Await(ctx, "it accepts connections", func() error {
		_, err := c.output(ctx, "pg_isready", "--host", "127.0.0.1", "--port", strconv.Itoa(port), "--username", "bench", "--dbname", "postgres")
		return err
	})
}

// command returns the command line that runs one of Postgres's programs, which must not run as root.
func (c *postgresCluster) command(words []string) (line []string) {
	if id := strconv.Itoa(nobody); os.Geteuid() == 0 {
		line = []string{"setpriv", "--reuid", id, "--regid", id, "--clear-groups", "--pdeathsig", "keep"}
	}
	return append(append(line, filepath.Join(c.programs, words[0])), words[1:]...)
}

func (c *postgresCluster) output(ctx context.Context, words ...string) (string, error) {
	line := c.command(words)
	cmd := exec.CommandContext(ctx, line[0], line[1:]...)
	cmd.Dir = c.dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", words[0], err, out)
	}
	return strings.TrimSpace(string(out)), nil
}

func (c *postgresCluster) query(ctx context.Context, sql string) (string, error) {
	return c.output(ctx, "psql", "--no-psqlrc", "--tuples-only", "--no-align", "--dbname", c.url(), "--command", sql)
}

func postgresURL(addr string) string { return "postgres://bench@" + addr + "/postgres" }

func (c *postgresCluster) url() string { return postgresURL(loopback(c.port)) }

// stop asks for an immediate shutdown, because a kill would leave the server's other processes and its shared memory behind.
func (c *postgresCluster) stop() {
	for _, p := range c.processes {
		if p.Alive() {
			_ = syscall.Kill(p.PID, syscall.SIGQUIT) // ignore the error: the process may have exited
		}
		select {
		case <-p.Done():
		case <-time.After(10 * time.Second):
		}
	}
	c.servers.stop()
}

// createDatabase returns the URL of a new database, which clean drops.
func (c *postgresCluster) createDatabase(ctx context.Context, name string) (string, error) {
	_, err := c.query(ctx, fmt.Sprintf("CREATE DATABASE %q", name))
	return strings.TrimSuffix(c.url(), "postgres") + name, err
}

func (c *postgresCluster) clean(ctx context.Context, w bench.Workload) error {
	_, err := c.query(ctx, fmt.Sprintf("DROP DATABASE IF EXISTS %q WITH (FORCE)", w.Topic))
	return err
}
