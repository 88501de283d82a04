package main

import (
	"fmt"

	"tercet.dev/tercet/bench"
)

// secured is the name suffix of a system with TLS on all its ports. Tercet's HTTP port also needs a token then.
const secured = "+tls"

// tls adds the workloads that compare Tercet with and without TLS. Their first two contenders are those two.
func (t *lineTable) tls() {
	t.set = setTLS
	first := len(t.lines)
	overHTTP := []contender{{sysTercet, wayHTTP}, {sysTercet + secured, wayHTTP}}
	t.add("tls-http-256", "HTTP: publish, 256 clients", overHTTP, clients(256))
	t.lines[first].Fresh = true // or a plain cluster with the earlier workloads' data would meet a new secure one
	overRESP := []contender{{sysTercet, wayRESP}, {sysTercet + secured, wayRESP}, {sysValkey + secured, wayNative}}
	t.add("tls-get", "no WAIT: GET, 50 clients", overRESP, func(l *line, w *bench.Workload) {
		l.NoWait, l.Keys, l.Keyspace, w.Publishers, w.Size = true, keysGet, t.keys, 50, 100
	})
}

func (r *results) resumeTLS(run *results) error { return r.resumePart(run, "TLS was measured at ") }

// A tlsRow holds the rates of one workload with and without TLS.
type tlsRow struct {
	title                 string
	plain, secure, valkey spread
	// plainCPU and secureCPU are Tercet's CPU time per operation.
	plainCPU, secureCPU spread
}

func (r *results) tlsRows() (rows []tlsRow) {
	for i := range r.Lines {
		l := &r.Lines[i]
		if l.Set != setTLS || len(l.Contenders) < 2 {
			continue
		}
		plain, secure := l.Contenders[0], l.Contenders[1]
		rows = append(rows, tlsRow{
			title: l.Title, plain: l.spread(plain, rate), secure: l.spread(secure, rate),
			valkey:   l.spread(contender{sysValkey + secured, wayNative}, rate),
			plainCPU: l.spread(plain, serverCPU), secureCPU: l.spread(secure, serverCPU),
		})
	}
	return rows
}

// tls appends the cost of TLS.
func (p *page) tls() {
	ratio := func(a, b spread) string {
		if a.n == 0 || b.n == 0 {
			return "–"
		}
		return fmt.Sprintf("%.2f", rate.advantage(a, b))
	}
	var cells [][]string
	for _, w := range p.tlsRows() {
		cells = append(cells, []string{
			w.title, w.plain.text(rateText), w.secure.text(rateText), ratio(w.secure, w.plain),
			w.valkey.text(rateText), ratio(w.secure, w.valkey), w.plainCPU.text(microsText), w.secureCPU.text(microsText),
		})
	}
	if len(cells) == 0 {
		return
	}
	p.paragraph("## With TLS\n\nOperations per second, at the leader. A secure Tercet has TLS on its three ports and a token, " +
		"as `tercet cluster init` sets it up.\nValkey has TLS for its clients and its replicas. CPU time is the sum over Tercet's three nodes.")
	p.table("--:", []string{
		"workload", "Tercet, plain", "Tercet, secure", "secure ÷ plain", "Valkey with TLS", "secure ÷ Valkey", "CPU, plain", "CPU, secure",
	}, cells)
}
