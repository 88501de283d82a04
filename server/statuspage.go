package server

import (
	"bytes"
	"cmp"
	_ "embed"
	"fmt"
	"html"
	"net/http"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

//go:embed status.css
var statusStyle string

// statusPolicy is the page's Content-Security-Policy. The page has inline styles and no script, and loads nothing.
const statusPolicy = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// statusTopicsMax bounds the topics shown.
const statusTopicsMax = 50

// markup is trusted HTML. A string variable does not convert to it implicitly.
type markup string

// htmlPage builds a page without html/template, whose use of reflection makes the linker keep every exported method of the binary.
type htmlPage struct{ bytes.Buffer }

// add appends a line. Each %s of format stands in an element's text, and is replaced by an escaped value.
func (p *htmlPage) add(format markup, values ...any) {
	escaped := make([]any, len(values))
	for i, v := range values {
		escaped[i] = html.EscapeString(fmt.Sprint(v))
	}
	fmt.Fprintf(p, string(format)+"\n", escaped...)
}

func (p *htmlPage) state(st *raft.Status, notReady error) {
	voters, inSync := 0, len(st.InSync)
	for _, n := range st.Nodes {
		if n.Role != raft.NonVoter {
			voters++
		}
	}
	switch {
	case notReady != nil:
		p.add(`<p class="state bad"><strong>Not ready.</strong> %s</p>`, notReady)
	case st.Leader == "":
		p.add(`<p class="state bad"><strong>No leader.</strong> An election takes up to two seconds.</p>`)
	case inSync < voters:
		p.add(`<p class="state warn"><strong>Serving with %s of %s zones.</strong> A publish is on the disks of %[1]s zones before it is acknowledged; `+
			`the missing zone comes back by itself once it has caught up.</p>`, inSync, voters)
	case voters == 1:
		p.add(`<p class="state warn"><strong>A cluster of one node.</strong> A publish is on this disk alone before it is acknowledged.</p>`)
	default:
		p.add(`<p class="state"><strong>All %s zones in sync.</strong> %s leads, term %s. A publish is on %s disks before it is acknowledged.</p>`,
			voters, st.Leader, st.Term, inSync)
	}
}

func (p *htmlPage) nodes(st *raft.Status) {
	p.add(`<h2>Nodes</h2><div class="nodes">`)
	for _, n := range st.Nodes {
		var role, sync markup = `soft">%s`, `warn-text">not in sync`
		if n.Role == raft.Leader {
			role = `leader">%s`
		}
		if n.InSync {
			sync = `good">in sync`
		}
		p.add(`<section class="node"><h3>%s <span class="tag `+role+`</span> <span class="tag `+sync+`</span></h3><dl>`, n.ID, n.Role)
		for _, row := range [][2]any{{"zone", n.Zone}, {"HTTP", n.HTTP}, {"peers", n.Peer}, {"Valkey", n.Valkey}, {"log on disk", n.MatchIndex}} {
			if row[1] != "" && row[1] != uint64(0) {
				p.add(`<dt>%s</dt><dd>%s</dd>`, row[:]...)
			}
		}
		p.add(`</dl></section>`)
	}
	if len(st.Nodes) == 0 {
		p.add(`<p class="soft">No members known yet.</p>`)
	}
	p.add(`</div>`)
}

func (p *htmlPage) topics(topics []proto.TopicInfo, more bool) {
	p.add(`<table><tr><th>Topic</th><th>Published</th><th>Next offset</th><th>Groups</th></tr>`)
	for _, t := range topics {
		p.add(`<tr><td>%s</td><td>%s</td><td>%s</td><td>%s</td></tr>`, t.Name, t.Published, t.Next, t.Groups)
	}
	p.add(`</table>`)
	if more {
		p.add(`<p class="soft">The first %s topics. All of them: <a href="/v1/topics">/v1/topics</a></p>`, len(topics))
	}
}

// statusPage handles GET /: the cluster and its topics at a glance.
func (x *exchange) statusPage() *errs.Error {
	st := x.Backend.Status()
	var page htmlPage
	page.add(`<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="refresh" content="2"><meta name="color-scheme" content="light dark"><title>Tercet · %s</title><style>`, st.ID)
	page.WriteString(statusStyle)
	page.add(`</style></head><body><main>
<header><h1>Tercet</h1><span class="soft">node %s · zone %s · %s</span><span class="soft">%s</span></header>`,
		st.ID, st.Zone, cmp.Or(st.Version, x.s.version, "unknown version"), time.Now().UTC().Format("2006-01-02 15:04:05 UTC"))
	var notReady error
	for _, c := range x.s.checks() {
		notReady = cmp.Or(notReady, c.err)
	}
	page.state(&st, notReady)
	page.nodes(&st)
	page.add(`<h2>Topics</h2>`)
	switch answer, e := x.QueryInSlot(query.Topics{Max: statusTopicsMax}); {
	case len(answer.Topics) > 0:
		page.topics(answer.Topics, answer.More)
	case e != nil:
		page.add(`<p class="soft">Topics cannot be shown: %s</p>`, e.Text())
	default:
		address := "127.0.0.1:7301"
		if len(st.Nodes) > 0 {
			address = cmp.Or(st.Nodes[0].HTTP, address)
		}
		page.add(`<p class="soft">No topics yet. The first message makes one:</p>
<pre>curl -X POST -d 'hello' http://%s/api/v3/topic/first</pre>`, address)
	}
	page.add(`<h2>More</h2>
<p><a href="/v1/cluster">/v1/cluster</a> · <a href="/v1/node">/v1/node</a> · <a href="/healthz?verbose">/healthz?verbose</a> · <a href="/metrics">/metrics</a></p>
</main></body></html>`)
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
