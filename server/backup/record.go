package backup

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/api"
)

// The replicated document that holds the last successful backup.
const (
	recordTable = "backup"
	recordKey   = "last"
)

// leaderTimeout is how long a read of that document waits for the leader.
const leaderTimeout = time.Second

// record reads and writes that document. The client writes it, because only the client knows that the manifest was stored.
type record struct{ node *raft.Node }

// last returns the record, or nil. A restored cluster ignores the record of the original.
func (r record) last(read documents.Query) (*api.BackupRecord, error) {
	stored, err := query.With(read, query.Document{Table: recordTable, Key: recordKey})
	if stored == nil {
		return nil, err
	}
	last := new(api.BackupRecord)
	if err := json.Unmarshal(stored.Value, last); err != nil || last.ClusterID != r.node.Status().ClusterID {
		return nil, err
	}
	return last, nil
}

// current reads the record through the leader, because a follower in an idle cluster learns of a commit late.
// During an outage it returns this node's copy.
func (r record) current(ctx context.Context) (*api.BackupRecord, error) {
	if r.node.Status().Leader != "" {
		ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
		defer cancel()
		if last, err := r.last(documents.Linearizable(ctx, r.node)); err == nil {
			return last, nil
		}
	}
	return r.last(r.node.StaleQuery)
}

func (r record) get(c *server.Call) (int, any, error) {
	last, err := r.current(c.Context())
	return http.StatusOK, struct {
		Last *api.BackupRecord `json:"last,omitempty"`
	}{last}, err
}

func (r record) put(c *server.Call) (int, any, error) {
	var in api.BackupRecord
	if err := c.Decode(&in); err != nil {
		return 0, nil, err
	}
	if in.ID == "" || in.Created.Unix() <= 0 {
		return 0, nil, errs.New(errs.BadRequest, "id and created are required")
	}
	if cluster := r.node.Status().ClusterID; in.ClusterID != cluster {
		return 0, nil, errs.New(errs.BadRequest, "the backup is of cluster %q, and this is cluster %s", in.ClusterID, cluster)
	}
	value, err := json.Marshal(in)
	if err != nil {
		return 0, nil, err
	}
	document := proto.Document{Table: recordTable, Key: recordKey, Value: value}
	reply, err := r.node.Propose(c.Context(), raft.Proposal{Command: document.AppendTo(nil)})
	if err == nil && reply.Code != errs.OK {
		err = errs.Of(reply.Code)
	}
	return http.StatusNoContent, nil, err
}

// Metric returns the gauge with the time of the cluster's last successful backup.
func Metric(n *raft.Node) prometheus.GaugeFunc {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "tercet_backup_last_success_timestamp_seconds",
		Help: "When the cluster's last successful backup started, or 0 if none is recorded.",
	}, func() float64 {
		if last, _ := (record{n}).last(n.StaleQuery); last != nil {
			return float64(last.Created.Unix())
		}
		return 0
	})
}
