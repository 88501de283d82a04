package server

import (
	"bytes"
	"cmp"
	_ "embed"
	"html/template"
	"net/http"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

//go:embed status.html
var statusHTML string

var statusTemplate = template.Must(template.New("status").Parse(statusHTML))

// statusPolicy is the page's Content-Security-Policy. The page has inline styles and no script, and loads nothing.
const statusPolicy = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// statusTopicsMax bounds the topics shown.
const statusTopicsMax = 50

type statusData struct {
	Status   raft.Status
	Version  string
	Ready    string // why the node is not ready; empty if it is
	InSync   int
	Voters   int
	Topics   []engine.TopicInfo
	More     bool
	TopicErr string
	Now      string
}

// statusPage handles GET /: the cluster and its topics at a glance.
func (x *exchange) statusPage() *errs.Error {
	st := x.Backend.Status()
	data := statusData{Status: st, Version: cmp.Or(st.Version, x.s.version), InSync: len(st.InSync), Now: time.Now().UTC().Format("2006-01-02 15:04:05 UTC")}
	for _, c := range x.s.checks() {
		if c.err != nil {
			data.Ready = c.err.Error()
			break
		}
	}
	for _, n := range st.Nodes {
		if n.Role != raft.NonVoter {
			data.Voters++
		}
	}
	answer, e := x.QueryInSlot(engine.Query{Kind: engine.QueryTopics, Max: statusTopicsMax})
	if e != nil {
		data.TopicErr = e.Text()
	}
	data.Topics, data.More = answer.Topics, answer.More
	var page bytes.Buffer
	if err := statusTemplate.Execute(&page, data); err != nil {
		x.Log.Error("the status page could not be rendered", "error", err)
	}
	h := x.W.Header()
	x.SetHeaders([]string{"text/html; charset=utf-8"})
	h["Content-Security-Policy"] = []string{statusPolicy}
	h["X-Frame-Options"] = []string{"DENY"}
	h["Referrer-Policy"] = []string{"no-referrer"}
	x.W.WriteHeader(http.StatusOK)
	if x.R.Method != http.MethodHead {
		x.W.Write(page.Bytes())
	}
	return nil
}
