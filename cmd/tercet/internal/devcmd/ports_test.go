package devcmd

import (
	"slices"
	"testing"

	"tercet.dev/tercet/internal/input/shell"
)

func TestFreePortFlags(t *testing.T) {
	for _, c := range []struct {
		o     devOptions
		taken []int
		want  string
	}{
		{devOptions{cells: 1, valkeyPort: 6379}, []int{6379, 6391}, "--valkey-port 6399"},
		{devOptions{cells: 1, valkeyPort: 6379}, []int{6382}, "--valkey-port 6389"},
		{devOptions{cells: 1, valkeyPort: 6379, valkeyMode: "cluster"}, []int{6382}, ""},
		{devOptions{cells: 1}, []int{0, 7303, 7401}, "--http-port 7311 --peer-port 7411"},
		{devOptions{cells: 2, valkeyPort: 6379}, []int{7312, 6389}, "--http-port 7321"},
		{devOptions{cells: 1, regions: []string{"iad1", "cle1"}, valkeyPort: 6379}, []int{6389}, "--valkey-port 6399"},
		{devOptions{cells: 1, valkeyPort: 7311}, []int{7301}, "--http-port 7311 --valkey-port 7321"},
		{devOptions{cells: 1, valkeyPort: 65530}, []int{7301, 65530}, ""},
	} {
		c.o.httpPort, c.o.peerPort = devHTTPPort, devPeerPort
		if got := shell.Line(c.o.freePortFlags(func(port int) bool { return !slices.Contains(c.taken, port) })...); got != c.want {
			t.Errorf("with %v taken: %q, want %q", c.taken, got, c.want)
		}
	}
}
