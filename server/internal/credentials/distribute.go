package credentials

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/internal/cell/network"
)

// The subjects of raft.Node.OnAsk.
const (
	// subjectLoad has a member load and save the named table.
	subjectLoad = "credentials-load"
	// subjectDistribute runs Store.Distribute for another cell.
	subjectDistribute = "credentials-distribute"
)

// pollEvery is the pause before a member is asked again while a revocation waits.
const pollEvery = 50 * time.Millisecond

// Distribute implements access.Store.
func (s *Store) Distribute(_ context.Context, table string, revokes bool) (pending []string) {
	// The change is committed, so a request that ends must not shorten the wait for the leases.
	ctx, cancel := context.WithTimeout(s.ctx, access.MaxAge)
	defer cancel()
	members := s.node.Status().Nodes
	lacking, _ := network.Each(members, func(m raft.NodeStatus) (bool, error) {
		if !revokes {
			if (m.InSync || m.SlowDisk != "") && !m.Unreachable {
				return false, s.load(ctx, m.ID, table)
			}
			return false, nil
		}
		for !s.has(ctx, m.ID, table) {
			if !syncutil.Sleep(ctx, pollEvery) {
				s.record(m, table)
				return true, nil
			}
		}
		return false, nil
	})
	for i, m := range members {
		if lacking[i] {
			pending = append(pending, m.ID)
		}
	}
	return pending
}

// load has a member load and save a table. It returns when ctx ends, even if this node's own disk hangs.
func (s *Store) load(ctx context.Context, member, table string) error {
	done := make(chan error, 1)
	go func() {
		_, err := s.node.AskMember(ctx, member, subjectLoad, []byte(table))
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *Store) serveLoad(table []byte) ([]byte, error) {
	s.mu.Lock()
	t := s.tables[string(table)]
	s.mu.Unlock()
	if t == nil {
		return nil, errs.New(errs.Precondition, "this node does not enforce the table %q", table)
	}
	ctx, cancel := context.WithTimeout(s.ctx, access.MaxAge)
	defer cancel()
	if err := t.Reload(ctx); err != nil {
		return nil, err
	}
	_ = t.save() // the rules are in force, and follow logs the error and tries again
	return nil, nil
}

// has reports whether a member has every change of a table that was committed before the call. For one
// that cannot load it on request, as while it starts, its replica decides.
func (s *Store) has(ctx context.Context, member, table string) bool {
	if err := s.load(ctx, member, table); errs.CodeOf(err) != errs.Precondition {
		return err == nil
	}
	want, err := documents.Read(documents.Linearizable(ctx, s.node), table, "")
	if err != nil {
		return false
	}
	got, err := documents.Read(func(q proto.Query) (proto.Answer, error) { return s.node.QueryMember(ctx, member, q) }, table, "")
	return err == nil && reflect.DeepEqual(got, want)
}

type distribution struct {
	Table   string `json:"table"`
	Revokes bool   `json:"revokes"`
}

func (s *Store) serveDistribute(request []byte) ([]byte, error) {
	var d distribution
	if err := json.Unmarshal(request, &d); err != nil {
		return nil, err
	}
	return json.Marshal(s.Distribute(s.ctx, d.Table, d.Revokes))
}

// Shared implements access.Store for the tables that every cell copies.
type Shared struct {
	*Store
	// AskCells is cell.Router.AskCells.
	AskCells func(ctx context.Context, subject string, question []byte) map[int][]byte
}

// Distribute implements access.Store.
func (s Shared) Distribute(ctx context.Context, table string, revokes bool) (pending []string) {
	ctx, cancel := context.WithTimeout(ctx, access.MaxAge+recordTimeout+time.Second)
	defer cancel()
	request, _ := json.Marshal(distribution{table, revokes}) // cannot fail
	responses := s.AskCells(ctx, subjectDistribute, request)
	if responses == nil {
		return s.Store.Distribute(ctx, table, revokes)
	}
	for cell, response := range responses {
		var nodes []string
		if json.Unmarshal(response, &nodes) != nil && revokes {
			nodes = []string{"*"}
		}
		for _, node := range nodes {
			pending = append(pending, fmt.Sprintf("%d/%s", cell, node))
		}
	}
	slices.Sort(pending)
	return pending
}
