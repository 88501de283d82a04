package compat

import (
	"bytes"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/raft/nodetest"
)

// lines is a log to be read while it is written.
type lines struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

// audits returns what the audit lines say was done.
func (l *lines) audits() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []string
	for line := range strings.Lines(l.b.String()) {
		if _, did, ok := strings.Cut(line, "audit: "); ok {
			did, _, _ = strings.Cut(did, " client=")
			out = append(out, did)
		}
	}
	return strings.Join(out, "\n")
}

// TestAudit: the log says who has changed what is more than an entry, and no passwords.
func TestAudit(t *testing.T) {
	log := &lines{}
	_, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0], FlushAllowed: true, Logger: hclog.New(&hclog.LoggerOptions{Output: log})})
	c := dial(t, addr)
	for _, line := range []string{
		"XADD k 1-1 f v", "XGROUP CREATE k g 0", "XACK k g 1-1", "XGROUP DESTROY k", "TERCET SETGROUP k g PENDING 30", "SET s v", "DEL s", "ACL SETUSER bob on >secret",
		"MULTI", "DEL s k", "EXEC", "FLUSHALL",
		// What takes entries away is noted once for each stream, and what it says of them is not their content.
		"XADD k 1-1 f secret", "XADD k MAXLEN ~ 10 1-2 f secret", "XADD k MAXLEN ~ 10 1-3 f secret", "XADD l MINID 0 1-1 f secret", "XTRIM k MAXLEN 10", "XDEL k 1-1",
		"XDEL k 1-2", "XDELEX k IDS 0 1-1", "XDELEX k IDS 1 1-2", "XGROUP CREATE k g 0", "XACKDEL k g IDS 1 1-3", "XGROUP DELCONSUMER k g c", "SET s v EX 100", "EXPIRE s 100", "EXPIRE k 100",
		"COPY k s", "COPY s k REPLACE", "SET l secret",
		"SETEX l 100 secret", "XADD m 1-1 f v", "SETEX m 100 secret",
	} {
		c.do(strings.Fields(line)...)
	}
	want := strings.Join([]string{
		`who="\"default\"" did="XGROUP CREATE" on="\"k\" \"g\" \"0\""`,
		`who="\"default\"" did="TERCET SETGROUP" on="\"k\" \"g\" \"PENDING\" \"30\""`,
		`who="\"default\"" did="ACL SETUSER" on="\"bob\""`,
		`who="\"default\"" did=DEL on="\"s\" \"k\""`,
		`who="\"default\"" did=FLUSHALL on=""`,
		`who="\"default\"" did=XADD on="\"k\""`,
		`who="\"default\"" did=XADD on="\"l\""`,
		`who="\"default\"" did=XTRIM on="\"k\" \"MAXLEN\" \"10\""`,
		`who="\"default\"" did=XDEL on="\"k\" \"1-1\""`,
		`who="\"default\"" did=XDELEX on="\"k\" \"IDS\" \"1\" \"1-2\""`,
		`who="\"default\"" did="XGROUP CREATE" on="\"k\" \"g\" \"0\""`,
		`who="\"default\"" did=XACKDEL on="\"k\" \"g\" \"IDS\" \"1\" \"1-3\""`,
		`who="\"default\"" did="XGROUP DELCONSUMER" on="\"k\" \"g\" \"c\""`,
		`who="\"default\"" did=EXPIRE on="\"k\" \"100\""`,
		`who="\"default\"" did=COPY on="\"s\" \"k\" \"REPLACE\""`,
		`who="\"default\"" did=SET on="\"l\""`,
		`who="\"default\"" did=SETEX on="\"m\""`,
	}, "\n")
	if got := log.audits(); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
