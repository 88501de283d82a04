package redistest

import (
	"io"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/internal/testing/testenv"
)

// Replica starts a replica of a server and waits until it is connected.
func Replica(t *testing.T, of *Server) *Server {
	t.Helper()
	r := Start(t, "--replicaof", "127.0.0.1 "+strconv.Itoa(of.Port))
	testenv.Until(t, "the replica", func() error {
		if !strings.Contains(r.Do("INFO", "replication"), "master_link_status:up") {
			return io.ErrNoProgress
		}
		return nil
	})
	return r
}

// Promote kills the server to which an endpoint leads, makes the replica the primary, and leads the endpoint to it. It
// returns a new replica.
func Promote(t *testing.T, e *faultproxy.Proxy, primary, replica *Server) *Server {
	t.Helper()
	primary.Kill()
	replica.Do("REPLICAOF", "NO", "ONE")
	e.Lead(replica.Addr())
	return Replica(t, replica)
}
