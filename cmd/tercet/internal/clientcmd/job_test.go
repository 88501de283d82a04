package clientcmd

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

// test/frameworks runs tercet job on real queues. These are the responses that it cannot provoke.
func TestJobCommand(t *testing.T) {
	const (
		hostile = `{"matched":1,"jobs":[{"id":"\u001b[2J","state":"failed","name":"\u009b1m","arguments":"a\rb\u202e","error":"\u001b]0;x\u0007","stack":"a\n\tb"}]}`
		batch   = `{"matched":100,"retried":100,"next":"0_0_5"}`
		lost    = "" // the connection ends without a response
	)
	for _, c := range []struct {
		args      string
		responses []string
		code      int
		says      string
	}{
		{"list q", []string{`{"next":"0_9_-","unreadable":2}`, hostile}, cli.ExitOK, `a\rb\u202e  \x1b]0;x\a`},
		{"list q", []string{`{"unreadable":2}`}, cli.ExitOK, "skipped 2 jobs"},
		{"show q 1", []string{hostile}, cli.ExitOK, `\u009b1m`},
		{"retry q --all --confirm q", []string{batch, lost}, cli.ExitOutcomeUnknown, "stopped after 100 retried jobs"},
		{"retry q --all --confirm other", []string{`{"matched":3}`}, cli.ExitUsage, "would be retried: 3"},
		{"retry q 1", []string{`{}`, `{"jobs":[{"id":"1","state":"running"}]}`}, cli.ExitPrecondition, "the job is running"},
		{"retry q", nil, cli.ExitUsage, "either a job's ID, or --all"},
		{"retry q --all --text= --confirm q", nil, cli.ExitUsage, "would select all"},
	} {
		var asked atomic.Int32
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			i := int(asked.Add(1)) - 1
			if i >= len(c.responses) || c.responses[i] == lost {
				panic(http.ErrAbortHandler)
			}
			if r.Method == http.MethodPost && strings.Contains(c.args, "other") {
				t.Error("a retry was not confirmed")
			}
			_, _ = io.WriteString(w, c.responses[i])
		}))
		code, out, said := invoke("", append(strings.Fields("job "+c.args), "--server", server.URL)...)
		server.Close()
		if code != c.code || !strings.Contains(out+said, c.says) || strings.ContainsAny(out+said, "\x1b\u009b\r\a\u202e") || int(asked.Load()) != len(c.responses) {
			t.Errorf("%s: exit %d after %d requests\n%q\n%q", c.args, code, asked.Load(), out, said)
		}
	}
}
