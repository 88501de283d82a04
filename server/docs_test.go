package server

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/server/internal/admin"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// TestReference checks that docs/http.md names every header and media type of the protocol.
func TestReference(t *testing.T) {
	page, err := os.ReadFile("../docs/http.md")
	if err != nil {
		t.Fatal(err)
	}
	file, err := parser.ParseFile(token.NewFileSet(), "wire/wire.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	ast.Inspect(file, func(node ast.Node) bool {
		spec, ok := node.(*ast.ValueSpec)
		if !ok || !strings.HasPrefix(spec.Names[0].Name, "Header") && !strings.HasPrefix(spec.Names[0].Name, "Media") {
			return true
		}
		value, err := strconv.Unquote(spec.Values[0].(*ast.BasicLit).Value)
		if err != nil {
			t.Fatal(err)
		}
		if value != wire.MediaJSON && !strings.Contains(string(page), value) {
			t.Errorf("docs/http.md does not name the header or media type %s", value)
		}
		n++
		return true
	})
	if n < 20 {
		t.Errorf("only %d constants were found", n)
	}
}

// TestMetricsHelp checks the metrics' only reference, to which docs/monitoring.md refers: every metric has a help text,
// and that of the request durations names every operation and outcome.
func TestMetricsHelp(t *testing.T) {
	registry := prometheus.NewRegistry()
	if _, err := New(Options{Backend: &fakeBackend{}, Registerer: registry, Gatherer: registry}); err != nil {
		t.Fatal(err)
	}
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	help := map[string]string{}
	for _, f := range families {
		help[f.GetName()] = f.GetHelp()
		if !strings.HasSuffix(f.GetHelp(), ".") {
			t.Errorf("the help of %s is no sentence: %q", f.GetName(), f.GetHelp())
		}
	}
	named := func(label, value string) {
		t.Helper()
		if !regexp.MustCompile(`\b` + label + ` is [^.]*\b` + value + `\b`).MatchString(help["tercet_request_duration_seconds"]) {
			t.Errorf("the help of tercet_request_duration_seconds does not name the %s %s", label, value)
		}
	}
	for op := range request.OpCount {
		named("op", op.String())
	}
	for outcome := range request.OutcomeCount {
		named("outcome", outcome.String())
	}
}

// TestLimitsPage checks the node's own bounds in docs/limits.md against the defaults.
func TestLimitsPage(t *testing.T) {
	page, err := os.ReadFile("../docs/limits.md")
	if err != nil {
		t.Fatal(err)
	}
	var l Limits
	l.setDefaults()
	for what, value := range map[string]string{
		"open connections":                               strconv.Itoa(l.Connections),
		"open connections from one address":              strconv.Itoa(l.ConnectionsPerAddr),
		"commands in progress":                           strconv.Itoa(l.Requests),
		"long polls":                                     strconv.Itoa(l.Waits),
		"request and response bodies in memory":          strconv.FormatInt(l.InflightBytes>>20, 10) + " MiB",
		"header names of a request":                      strconv.Itoa(headerCountMax) + " names",
		"application headers of one message":             strconv.Itoa(messageHeadersMax),
		"request line and headers":                       strconv.Itoa((headerBytesMax+4<<10)>>10) + " KiB",
		"body of a visibility change":                    strconv.Itoa(extendBodyMax>>10) + " KiB",
		"body of an administrative request":              strconv.Itoa(request.JSONBodyMax>>10) + " KiB",
		"time to send the request headers":               strconv.FormatFloat(l.HeaderTimeout.Seconds(), 'f', -1, 64) + " s",
		"time for the first byte of a connection":        strconv.FormatFloat(l.FirstByteTimeout.Seconds(), 'f', -1, 64) + " s",
		"idle time between requests":                     strconv.FormatFloat(l.IdleTimeout.Minutes(), 'f', -1, 64) + " min",
		"time until a body begins":                       strconv.FormatFloat(l.BodyTimeout.Seconds(), 'f', -1, 64) + " s",
		"minimum transfer rate of a request or response": strconv.FormatInt(l.TransferRate>>10, 10) + " KiB/s after " + strconv.FormatFloat(l.TransferGrace.Seconds(), 'f', -1, 64) + " s",
		"time for a command, including an election":      strconv.FormatFloat(l.RequestTimeout.Seconds(), 'f', -1, 64) + " s plus the long poll",
		"items of a page in `/v1`":                       strconv.Itoa(admin.PageMax),
		"topics of one scrape of `/metrics/topics`":      strconv.Itoa(topicMetricsMax),
		"groups of one scrape of `/metrics/topics`":      strconv.Itoa(groupMetricsMax),
	} {
		if !regexp.MustCompile(`(?m)^\| ` + regexp.QuoteMeta(what) + ` \| ` + regexp.QuoteMeta(value) + ` \|`).Match(page) {
			t.Errorf("docs/limits.md does not say that %s: %s", what, value)
		}
	}
}
