package connector_test

import (
	"bytes"
	"context"
	"crypto/sha1"
	"fmt"
	"testing"

	"tercet.dev/tercet/compat"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
)

func shaOf(source string) string { return fmt.Sprintf("%x", sha1.Sum([]byte(source))) }

// restartPort gives a node a new Valkey port, whose cache of scripts is empty, and returns its address.
func (w *world) restartPort(i int, backend compat.Backend) string {
	w.servers[i].Close()
	s, err := compat.New(compat.Options{Backend: backend})
	if err != nil {
		w.t.Fatal(err)
	}
	addr := testenv.Serve(w.t, s.Serve)
	w.t.Cleanup(func() { s.Close() })
	return addr
}

// ioredis sends a script's source once for each connection, and in a pipeline does not recover from NOSCRIPT.
func TestScriptOfEvalOutlivesItsNode(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	c, _ := w.dial()
	const source = "return(redis.call('incr',KEYS[1]))"
	c.want("EVAL "+source+" 1 n", ":1")
	for i, n := range w.nodes {
		if _, leads := n.Leading(); leads {
			w.gates[i].fail()
			w.restartPort(i, n)
		}
	}
	c.want("EVALSHA "+shaOf(source)+" 1 n", ":2")
}

// forgetful is a node whose peers no longer have a script when it asks for that one.
type forgetful struct {
	*raft.Node
	sha string
}

func (n forgetful) Broadcast(ctx context.Context, payload []byte) [][]byte {
	if bytes.Contains(payload, []byte(n.sha)) {
		return nil
	}
	return n.Node.Broadcast(ctx, payload)
}

func TestRestartedNodeCopiesIdleScripts(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	const source = "return(7)"
	w.direct.do("SCRIPT LOAD " + source)
	dial(t, w.restartPort(1, forgetful{w.nodes[1], shaOf(source)})).await("EVALSHA "+shaOf(source)+" 0", ":7")
}
