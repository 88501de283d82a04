package backup_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/backup"
)

// TestRecord records a backup, which a restored cluster neither inherits nor accepts.
func TestRecord(t *testing.T) {
	t.Parallel()
	expectMetric := func(n *raft.Node, want int64) {
		t.Helper()
		var m dto.Metric
		if err := backup.Metric(n).Write(&m); err != nil || int64(m.GetGauge().GetValue()) != want {
			t.Errorf("the metric is %v, want %d: %v", m.GetGauge(), want, err)
		}
	}
	n, s := nodetest.Start(t, 1)[0], backup.Dir(t.TempDir())
	c := serve(t, n)
	m, _ := create(t, s, c)
	expectMetric(n, 0)
	record := api.BackupRecord{ID: m.ID(), Created: m.Created, ClusterID: m.Cluster}
	if err := c.RecordBackup(t.Context(), record); err != nil {
		t.Fatal(err)
	}
	m, _ = create(t, s, c)
	expectMetric(n, record.Created.Unix())

	dir := filepath.Join(t.TempDir(), "data")
	if _, err := backup.Restore(t.Context(), s, m, dir, "n1", noProgress); err != nil {
		t.Fatal(err)
	}
	n = start(t, dir, "n1")
	c = serve(t, n)
	fill(t, c, 1, 10)
	expectMetric(n, 0)
	if err := c.RecordBackup(t.Context(), record); !errors.Is(err, errs.Of(errs.BadRequest)) {
		t.Errorf("recording another cluster's backup: %v", err)
	}
}

func TestEveryNodeReturnsTheNewRecord(t *testing.T) {
	t.Parallel()
	nodes := nodetest.Start(t, 3)
	var clients []*api.Client
	for _, n := range nodes {
		clients = append(clients, serve(t, n))
	}
	expectLast := func(node int, want string) {
		t.Helper()
		var got struct{ Last api.BackupRecord }
		body, err := clients[node].ReadAt(t.Context(), clients[node].Server(), "/v1/backup/last")
		if err != nil || json.Unmarshal(body, &got) != nil || got.Last.ID != want {
			t.Fatalf("n%d returned %s, want %s: %v", node+1, body, want, err)
		}
	}
	record := api.BackupRecord{Created: time.Now(), ClusterID: nodes[0].Status().ClusterID}
	for i, c := range clients {
		record.ID = fmt.Sprint("backup-", i)
		if err := c.RecordBackup(t.Context(), record); err != nil {
			t.Fatal(err)
		}
		for node := range nodes {
			expectLast(node, record.ID)
		}
	}

	// Without a quorum, a node returns what it has applied.
	applied := max(nodes[1].Status().AppliedIndex, nodes[2].Status().AppliedIndex)
	testenv.Eventually(t, "n1 has applied the record", func() bool { return nodes[0].Status().AppliedIndex >= applied })
	if err := errors.Join(nodes[1].Close(), nodes[2].Close()); err != nil {
		t.Fatal(err)
	}
	expectLast(0, record.ID)
}
