package connectcmd

import (
	"crypto/tls"
	"fmt"
	"strings"
	"testing"
)

func TestChooseNodes(t *testing.T) {
	for _, c := range []struct {
		nodes, servers string
		ca             bool
		want           string
	}{
		{servers: "https://q1:7300 https://[::1]:7300/", want: "[q1:6379 [::1]:6379] true"},
		{servers: "http://q1:7300", ca: true, want: "[q1:6379] false"},
		{nodes: "q1:7000 q2", servers: "https://other", want: "[q1:7000 q2:6379] false"},
		{nodes: "q1:7000", ca: true, want: "[q1:7000] true"},
		{nodes: "rediss://q1 valkeys://q2:1", want: "[q1:6379 q2:1] true"},
		{want: "--context"},
		{servers: "http://h:7301 http://h:7302", want: "two nodes would be at h:6379"},
		{nodes: "rediss://q1 q2", want: "only some"},
		{nodes: "q1 redis://:secret@q2", want: "address 2 has a login"},
		{nodes: "q1:70000", want: "no port"},
		{nodes: "tcp://q1", want: "scheme"},
		{nodes: ":6379", want: "HOST:PORT"},
	} {
		var secured *tls.Config
		if c.ca {
			secured = new(tls.Config)
		}
		o, err := chooseNodes(strings.Fields(c.nodes), strings.Fields(c.servers), secured)
		got := fmt.Sprint(o.Nodes, o.TLS != nil)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) || strings.Contains(got, "secret") {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
