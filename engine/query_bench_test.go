package engine

import (
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
)

// BenchmarkQuery measures the frequent kinds of query, which arrive and leave in their packed form.
func BenchmarkQuery(b *testing.B) {
	l, _ := openQueried(b)
	benchmarkQuery(b, l.e, "call", query.Call{Args: []string{"get", "k"}})
	benchmarkQuery(b, l.e, "range", query.StreamRange{Key: "s", End: proto.StreamIDMax})
	benchmarkQuery(b, l.e, "lease", query.Lease{Topic: "t", Group: "g", Offset: 3})
	benchmarkQuery(b, l.e, "peek", query.Peek{Topic: "t", Group: "g"})
	benchmarkQuery(b, l.e, "seal", query.Seal{Topic: "t"})
}

func benchmarkQuery[A any, R query.Request[A]](b *testing.B, e *Engine, name string, r R) {
	b.Run(name, func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			if _, err := e.Query(r.Pack()); err != nil {
				b.Fatal(err)
			}
		}
	})
}
