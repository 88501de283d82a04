package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// installation is a set of cells. A cell's index is its number.
type installation struct {
	tb    testing.TB
	cells []*harness.Cluster
}

// startClusters starts all nodes at once and waits until each cluster is in sync.
func startClusters(clusters ...*harness.Cluster) {
	for _, n := range nodesOf(clusters...) {
		n.Start()
	}
	for _, c := range clusters {
		c.WaitInSync(c.Zones()...)
	}
}

func newClusters(tb testing.TB, count int, opts harness.Options) (clusters []*harness.Cluster) {
	for range count {
		clusters = append(clusters, harness.New(tb, opts))
	}
	return clusters
}

// startCells starts the clusters and adds the others to the first.
func startCells(tb testing.TB, clusters ...*harness.Cluster) *installation {
	tb.Helper()
	startClusters(clusters...)
	in := &installation{tb, clusters[:1:1]}
	in.add(clusters[1:]...)
	return in
}

// nodesOf interleaves the clusters' nodes, so that even a few clients reach every cluster.
func nodesOf(clusters ...*harness.Cluster) (nodes []*harness.Node) {
	for i := range clusters[0].Nodes {
		for _, c := range clusters {
			nodes = append(nodes, c.Nodes[i])
		}
	}
	return nodes
}

// callNode sends one request with an optional JSON body, and decodes the response into out unless that is nil.
func callNode(ctx context.Context, n *harness.Node, method, path string, body, out any) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	response, err := launch.Patient.Do(ctx, method, n.URL()+path, body)
	if err != nil || out == nil {
		return err
	}
	return json.Unmarshal(response, out)
}

// call repeats an idempotent request to the first cell until it succeeds.
func (in *installation) call(method, path string, body, out any) {
	in.tb.Helper()
	harness.Until(in.tb, 5*time.Second, method+" "+path, func() error {
		return callNode(in.tb.Context(), in.cells[0].Nodes[0], method, path, body, out)
	})
}

// add makes running clusters the next cells.
func (in *installation) add(clusters ...*harness.Cluster) {
	in.tb.Helper()
	for _, c := range clusters {
		var cell wire.Cell
		harness.Until(in.tb, 5*time.Second, "a cluster to join", func() error {
			var token wire.CellToken
			if err := callNode(in.tb.Context(), in.cells[0].Nodes[0], http.MethodPost, "/v1/cells/tokens", nil, &token); err != nil {
				return err
			}
			return callNode(in.tb.Context(), c.Nodes[0], http.MethodPost, "/v1/cells/join", wire.CellToken{Token: token.Token}, &cell)
		})
		if cell.ID != len(in.cells) {
			in.tb.Fatalf("the new cell has number %d, want %d", cell.ID, len(in.cells))
		}
		in.cells = append(in.cells, c)
	}
	in.awaitUp()
}

// awaitUp waits until every node lists exactly the installation's cells, and reaches them all.
func (in *installation) awaitUp() {
	in.tb.Helper()
	for _, n := range nodesOf(in.cells...) {
		harness.Until(in.tb, 10*time.Second, n.ID+" to reach all cells", func() error {
			var list wire.Cells
			if err := callNode(in.tb.Context(), n, http.MethodGet, "/v1/cells", nil, &list); err != nil {
				return err
			}
			missing := func(c wire.Cell) bool { return !c.Up || c.State == wire.CellJoining }
			if max(len(list.Cells), 1) != len(in.cells) || slices.ContainsFunc(list.Cells, missing) {
				return fmt.Errorf("%+v", list)
			}
			return nil
		})
	}
}

func (in *installation) route(topic string) (route wire.TopicRoute) {
	in.tb.Helper()
	in.call(http.MethodGet, "/v1/topics/"+topic+"/route", nil, &route)
	return route
}

// TestSDKAcrossCells runs the SDK's suite on spread topics. Each node is a cell of its own, and the suite sends through one node and
// receives through the next.
//
//tier:processes
func TestSDKAcrossCells(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	harness.InstallPackages(t, "sdk")
	in := startCells(t, newClusters(t, 3, harness.Options{Nodes: 1, Args: []string{"--virtual-clock"}})...)
	in.call(http.MethodPatch, "/v1/cells", map[string]any{"enabled": false}, nil)
	// The suite sends through each node in turn. An ordinary run does so only through the first, so let that not be the first cell's.
	senders := []int{1, 2, 0}[:harness.Scale(1, 3)]
	var nodes []string
	for _, n := range nodesOf(in.cells[1], in.cells[2], in.cells[0]) {
		nodes = append(nodes, "cell="+n.URL())
	}
	tests := 22*len(senders) + 1
	runNode(t, "queue.test.mjs", tests, "TERCET_NODES="+strings.Join(nodes, ","), fmt.Sprint("TERCET_SPREAD=", len(senders)))

	var list wire.TopicRoutes
	in.call(http.MethodGet, "/v1/routes?limit=1000", nil, &list)
	spread := slices.DeleteFunc(list.Routes, func(r wire.TopicRoute) bool { return len(r.Open) != 3 })
	if len(spread) < tests {
		t.Errorf("only %d topics are spread", len(spread))
	}
	// The suite relies on this to receive from a cell other than the node's own.
	for i, cell := range senders {
		topic := fmt.Sprintf("sdk-%d-json", i)
		publish(t, client(t, in.cells[cell].Nodes[0]), topic, []byte("1"))
		for _, share := range in.route(topic).Shares {
			if (share.Stored > 0) != (share.Cell == cell) {
				t.Errorf("cell %d holds %d messages that were sent through cell %d", share.Cell, share.Stored, cell)
			}
		}
	}
}

// TestRegionFailoverAcrossCells repeats idempotency keys through a neighbour region while the cells of the home region go down one
// after the other. After the relocation, the spread topic has each key once.
func TestRegionFailoverAcrossCells(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	var home []*harness.Cluster
	away := harness.New(t, harness.Options{Nodes: 1, Args: []string{"--region", "cle1"}, NodeArgs: func(string) []string {
		return []string{"--neighbour", "iad1=" + strings.Join(nodeURLs(nodesOf(home...)...), ",iad1=")}
	}})
	home = newClusters(t, 2, harness.Options{Nodes: 1, Args: []string{"--region", "iad1", "--neighbour", "cle1=" + away.Nodes[0].URL()}})
	startClusters(away)
	in := startCells(t, home...)
	neighbour := apiOf(t, "iad1", away.Nodes...)
	awaitNeighbour(t, neighbour, "the policy", func(n wire.Neighbour) bool { return n.State == wire.NeighbourUp && n.Residency != "" })

	// Each round repeats all earlier keys and adds as many as the first had.
	const perRound = 20
	var sent []string
	round := func() (deferred int) {
		t.Helper()
		for range perRound {
			sent = append(sent, fmt.Sprintf("key-%03d", len(sent)))
		}
		ids := make([]string, len(sent))
		var sends errgroup.Group
		for i, key := range sent {
			sends.Go(func() (err error) {
				ids[i], _, err = neighbour.Send(t.Context(), "orders", api.Message{Body: []byte(key), Key: key}, api.Default)
				return err
			})
		}
		if err := sends.Wait(); err != nil {
			t.Fatal(err)
		}
		return len(slices.DeleteFunc(ids, func(id string) bool { return id != "" }))
	}
	round()
	in.call(http.MethodPost, "/v1/topics/orders/spread", nil, nil)
	round()
	home[1].Nodes[0].Kill()
	if deferred := round(); deferred == 0 || deferred == len(sent) {
		t.Errorf("%d of %d messages were deferred while one home cell was down, want only its own", deferred, len(sent))
	}
	home[0].Nodes[0].Kill()
	if deferred := round(); deferred != len(sent) {
		t.Errorf("%d of %d messages were deferred while the home region was down", deferred, len(sent))
	}
	startClusters(home...)
	in.awaitUp()
	if n := awaitNeighbour(t, neighbour, "the relocation", relocated); n.Parked > 0 {
		t.Errorf("%d messages were refused", n.Parked)
	}

	for _, share := range in.route("orders").Shares {
		if share.Stored == 0 {
			t.Errorf("cell %d holds nothing", share.Cell)
		}
	}
	var got []string
	drainTopic(t, apiOf(t, "", home[1].Nodes...), "orders", func(body []byte) { got = append(got, string(body)) })
	slices.Sort(got)
	if !slices.Equal(got, sent) {
		t.Errorf("the home region has %v, want each of %d keys once", got, len(sent))
	}
}
