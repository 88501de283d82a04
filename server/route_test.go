package server

import (
	"net/http"
	"testing"
)

func TestEveryRouteSaysWhetherItNeedsTheLeader(t *testing.T) {
	for _, s := range []*Server{{}, {pages: http.NotFoundHandler(), contact: new(NodeContact)}} {
		for _, r := range s.listRoutes(Options{}) {
			if r.needs == 0 {
				t.Errorf("%s %s lacks the column needs", r.method, r.pattern)
			}
		}
	}
}
