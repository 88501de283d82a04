package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// postgres is Debian's Postgres with a PgBouncer, which gives each transaction another of its connections.
type postgres struct {
	*harness.Postgres
	tb        testing.TB
	pooledURL string
}

func startPostgres(tb testing.TB) *postgres {
	db, port := &postgres{Postgres: harness.StartPostgres(tb), tb: tb}, harness.FreePorts(tb, 1)
	db.pooledURL = fmt.Sprintf("postgresql://shop@127.0.0.1:%d/postgres", port)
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
`, db.Port, port)
	file := filepath.Join(db.Dir, "pgbouncer.ini")
	if err := errors.Join(os.WriteFile(file, config, 0o600), os.Chmod(file, 0o644)); err != nil {
		tb.Fatal(err)
	}
	db.Spawn("/usr/sbin/pgbouncer", file)
	db.Await(db.pooledURL)
	return db
}

func (db *postgres) query(sql string) string {
	db.tb.Helper()
	out, err := exec.Command(db.Bin+"/psql", "-XAtq", "-c", sql, db.URL).CombinedOutput()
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
