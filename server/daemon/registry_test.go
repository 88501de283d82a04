package daemon

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/kv/keyread"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
)

func TestMetricsWhileTheEngineIsStuck(t *testing.T) {
	c := Defaults()
	c.NodeID, c.Data, c.VirtualClock, c.WALSegmentSize = "n1", t.TempDir(), true, 8<<20
	c.HTTP, c.Valkey.Addr, c.Peer = "127.0.0.1:0", "127.0.0.1:0", "127.0.0.1:0"
	n, err := Start(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	url, tick := "http://"+n.HTTPAddr+"/metrics", raft.Proposal{Command: (&proto.Tick{}).AppendTo(nil)}
	testenv.Eventually(t, "the node to load its tokens, which needs the engine", func() bool {
		response, err := http.Get("http://" + n.HTTPAddr + "/v1/topics")
		return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
	})
	blocked, release := make(chan struct{}), make(chan struct{})
	defer close(release)
	get := keyread.Command{Row: kv.Lookup([]byte("get")), Args: [][]byte{[]byte("get"), []byte("k")}}
	go n.Raft.LocalKeys().ReadKeys(t.Context(), &keyread.Run{Commands: []keyread.Command{get}, Stale: true,
		Reply: func(kv.Value) bool { close(blocked); <-release; return true }})
	<-blocked
	tick.Timeout = collectTimeout / 4
	timedOut := make(chan error, 1)
	n.Raft.Submit(tick, func(_ raft.Reply, err error) { timedOut <- err })
	select { // the entry now waits for the lock, and keeps readers out
	case <-timedOut:
	case <-time.After(collectTimeout):
	}
	response, err := (&http.Client{Timeout: testenv.Timeout}).Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if body, _ := io.ReadAll(response.Body); !strings.Contains(string(body), "\ntercet_raft_stuck ") {
		t.Errorf("%s", body)
	}
}
