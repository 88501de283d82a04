package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// postgres is Debian's Postgres with a PgBouncer, which gives each transaction another of its connections.
type postgres struct {
	tb             testing.TB
	dir, bin       string
	port           int
	url, pooledURL string
	server         *harness.Process
}

func startPostgres(tb testing.TB) *postgres {
	versions, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(versions) == 0 {
		tb.Fatal("this test needs Postgres; see `make deps`")
	}
	dir, err := os.MkdirTemp("", "postgres") //nolint:usetesting // another user cannot enter the parent of TempDir
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { os.RemoveAll(dir) })
	const url = "postgresql://shop@127.0.0.1:%d/postgres"
	port := harness.FreePorts(tb, 2)
	db := &postgres{tb: tb, dir: dir, bin: slices.Max(versions), port: port, url: fmt.Sprintf(url, port), pooledURL: fmt.Sprintf(url, port+1)}
	config := fmt.Appendf(nil, `[databases]
postgres = host=127.0.0.1 port=%d user=shop
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = %d
unix_socket_dir =
auth_type = any
pool_mode = transaction
server_round_robin = 1
server_login_retry = 1
`, port, port+1)
	if err := os.WriteFile(filepath.Join(dir, "pgbouncer.ini"), config, 0o600); err != nil {
		tb.Fatal(err)
	}
	if os.Getuid() == 0 {
		if out, err := exec.Command("chown", "-R", "nobody", dir).CombinedOutput(); err != nil {
			tb.Fatalf("chown: %v\n%s", err, out)
		}
	}
	initdb := db.spawn(db.bin+"/initdb", "--no-sync", "--auth=trust", "--username=shop", "--encoding=UTF8", "data")
	if code, err := initdb.WaitExit(time.Minute); code != 0 || err != nil {
		tb.Fatalf("initdb: exit %d, %v\n%s", code, err, initdb.Log())
	}
	db.start()
	db.spawn("/usr/sbin/pgbouncer", "pgbouncer.ini")
	db.await(db.pooledURL)
	return db
}

func (db *postgres) spawn(argv ...string) *harness.Process {
	if os.Getuid() == 0 { // which both servers refuse
		argv = append([]string{"setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "--pdeathsig=QUIT"}, argv...)
	}
	return harness.StartProcess(db.tb, filepath.Join(db.tb.TempDir(), "log"), db.dir, nil, argv...)
}

func (db *postgres) start() {
	db.server = db.spawn(db.bin+"/postgres", "-D", "data", "-h", "127.0.0.1", "-p", strconv.Itoa(db.port), "-k", "")
	db.tb.Cleanup(db.crash)
	db.await(db.url)
}

// crash stops the server without a checkpoint.
func (db *postgres) crash() {
	db.server.Signal(syscall.SIGQUIT)
	if _, err := db.server.WaitExit(time.Minute); err != nil {
		db.tb.Error(err)
	}
}

func (db *postgres) await(url string) {
	harness.Until(db.tb, time.Minute, url, func() error { return exec.Command(db.bin+"/pg_isready", "-d", url).Run() })
}

func (db *postgres) query(sql string) string {
	db.tb.Helper()
	out, err := exec.Command(db.bin+"/psql", "-XAtq", "-c", sql, db.url).CombinedOutput()
	if err != nil {
		db.tb.Fatalf("%s: %v\n%s", sql, err, out)
	}
	return strings.TrimSpace(string(out))
}

// until waits for an SQL condition to become true.
func (db *postgres) until(condition string) {
	db.tb.Helper()
	harness.Until(db.tb, 3*time.Minute, condition, func() error {
		if got := db.query("SELECT " + condition); got != "t" {
			return fmt.Errorf("it is %q", got)
		}
		return nil
	})
}
