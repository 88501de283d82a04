// Package credentials saves the tokens and users that a node last knew, and tracks which members lack a
// revocation. server/DESIGN.md has the design.
package credentials

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access"
)

// retryEvery is the interval at which a failed save is repeated, and a pending member asked again.
const retryEvery = time.Second

// Store implements access.Store for one cluster.
type Store struct {
	node *raft.Node
	dir  string
	log  hclog.Logger

	ctx     context.Context
	stop    context.CancelFunc
	running sync.WaitGroup

	mu     sync.Mutex
	tables map[string]*savedTable
}

// Open starts a store with its files in the node's data directory.
func Open(node *raft.Node, dir string, log hclog.Logger) *Store {
	s := &Store{node: node, dir: dir, log: log, tables: map[string]*savedTable{}}
	s.ctx, s.stop = context.WithCancel(context.Background())
	node.OnAsk(subjectLoad, s.serveLoad)
	node.OnAsk(subjectDistribute, s.serveDistribute)
	s.running.Go(s.followPending)
	return s
}

// Close stops the store.
func (s *Store) Close() {
	s.mu.Lock()
	s.stop()
	s.mu.Unlock()
	s.running.Wait()
}

// Persist implements access.Store.
func (s *Store) Persist(table *access.Table) {
	t := &savedTable{Table: table, path: filepath.Join(s.dir, "credentials-"+table.Name)}
	if err := t.restore(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.log.Warn("cannot read the saved credentials; the replica's apply until there is a leader", "file", t.path, "error", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() == nil {
		s.tables[t.Name] = t
		s.running.Go(func() { s.follow(t) })
	}
}

// follow saves each change. The leader also distributes each revocation, because no request does so for
// one that came from another cell.
func (s *Store) follow(t *savedTable) {
	var previous access.Credentials
	var retry <-chan time.Time
	for {
		select {
		case <-t.Changed():
		case <-retry:
		case <-s.ctx.Done():
			return
		}
		err := t.save()
		if err != nil && retry == nil {
			s.log.Warn("cannot save the credentials", "file", t.path, "error", err)
		}
		retry = nil
		if err != nil {
			retry = time.After(retryEvery)
		}
		rules, _ := t.Rules()
		if _, leads := s.node.Leading(); leads && rules.Credentials.Revokes(previous) {
			s.Distribute(s.ctx, t.Name, true)
		}
		previous = rules.Credentials
	}
}
