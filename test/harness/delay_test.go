package harness

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestDelayAffectsOneDirection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, c := new(Node), new(Node), new(Node)
		w := &Network{tb: t}
		for _, ends := range [][2]*Node{{a, c}, {a, b}, {b, a}} {
			w.links = append(w.links, &link{func() *Node { return ends[0] }, ends[1]})
		}
		// The seconds that each link takes for a request and for a response.
		for connection, want := range map[int][]float64{
			0: {0, 0, 1, 0, 0, 0}, 3: {0, 0, 0, 0, 0, 1}, AllConnections: {0, 0, 1, 0, 0, 1},
		} {
			end := w.Delay(a, b, connection, time.Second)
			var got []float64
			for i := range want {
				began := time.Now()
				w.awaitDelays(w.links[i/2], i%2 == 1)
				got = append(got, time.Since(began).Seconds())
			}
			end()
			if !slices.Equal(got, want) {
				t.Errorf("connection %d: %v, want %v", connection, got, want)
			}
		}
	})
}
