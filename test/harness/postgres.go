package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"
)

// Postgres is a server from Debian's package. Its user shop needs no password.
type Postgres struct {
	// Dir is its working directory, and Bin has its programs.
	Dir, Bin string
	Port     int
	URL      string

	tb     testing.TB
	server *Process
}

// StartPostgres starts an empty server that lasts for the test.
func StartPostgres(tb testing.TB) *Postgres {
	versions, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(versions) == 0 {
		tb.Fatal("this test needs Postgres; see `make deps`")
	}
	dir, err := os.MkdirTemp("", "postgres") // another user cannot enter the parent of TempDir
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { os.RemoveAll(dir) })
	db := &Postgres{tb: tb, Dir: dir, Bin: slices.Max(versions), Port: FreePorts(tb, 1)}
	db.URL = fmt.Sprintf("postgresql://shop@127.0.0.1:%d/postgres", db.Port)
	if os.Getuid() == 0 {
		if out, err := exec.Command("chown", "nobody", dir).CombinedOutput(); err != nil {
			tb.Fatalf("chown: %v\n%s", err, out)
		}
	}
	initdb := db.Spawn(db.Bin+"/initdb", "--no-sync", "--auth=trust", "--username=shop", "--encoding=UTF8",
		"--no-locale", "data")
	if code, err := initdb.WaitExit(time.Minute); code != 0 || err != nil {
		tb.Fatalf("initdb: exit %d, %v\n%s", code, err, initdb.Log())
	}
	db.Start()
	return db
}

// Spawn starts a program in Dir, as the server's user.
func (db *Postgres) Spawn(argv ...string) *Process {
	if os.Getuid() == 0 { // which Postgres and PgBouncer refuse
		argv = append([]string{"setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "--pdeathsig=QUIT"}, argv...)
	}
	return StartProcess(db.tb, filepath.Join(db.tb.TempDir(), "log"), db.Dir, nil, argv...)
}

// Start starts the server, and waits until it accepts connections.
func (db *Postgres) Start() {
	db.server = db.Spawn(db.Bin+"/postgres", "-D", "data", "-h", "127.0.0.1", "-p", strconv.Itoa(db.Port), "-k", "")
	db.tb.Cleanup(db.Crash)
	db.Await(db.URL)
}

// Crash stops the server without a checkpoint.
func (db *Postgres) Crash() {
	_ = db.server.Signal(syscall.SIGQUIT) // the wait reports a failure
	if _, err := db.server.WaitExit(time.Minute); err != nil {
		db.tb.Error(err)
	}
}

// Await waits until a server or pooler accepts connections.
func (db *Postgres) Await(url string) {
	Until(db.tb, time.Minute, url, func() error { return exec.Command(db.Bin+"/pg_isready", "-d", url).Run() })
}
