package compat

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/cluster/peers"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/raft/documents"
)

// usersTable names the replicated key-value table that maps each ACL user's name to its rules.
const usersTable = "acl"

// A node that starts waits for the leader's users, because its own may be out of date: for
// loadUsersTimeout at most, and for loadUsersAlone if it has no quorum.
const (
	loadUsersTimeout = 10 * time.Second
	loadUsersAlone   = time.Second
)

func (s *Server) parseUsers(stored access.Credentials) (users []*acl.User) {
	for name, rules := range stored {
		u, err := acl.NewUser(name).Set(strings.Fields(string(rules.Value))...)
		if err != nil {
			// A rule from a newer release: disable the user on this node.
			s.log.Error("a user's rules cannot be read: the user is off on this node", "user", name, "error", err)
			u = acl.NewUser(name)
		}
		users = append(users, u)
	}
	return users
}

func (s *Server) newUsersTable() *access.Table {
	return access.NewTable(access.Source{
		Name: usersTable,
		Leader: func(ctx context.Context) (access.Credentials, error) {
			return documents.Credentials(documents.Linearizable(ctx, s.backend), usersTable)
		},
		Replica: func() (access.Replica, error) { return documents.LocalCredentials(s.backend, usersTable) },
		Install: func(stored access.Credentials, _ bool) { s.setUsers(s.parseUsers(stored)) },
	})
}

// loadUsers reloads the users with a linearizable read.
func (s *Server) loadUsers(ctx context.Context) error {
	if s.ctx.Err() != nil {
		return errs.Of(errs.Draining)
	}
	return s.usersTable.Reload(ctx)
}

// freshUsersEvery is the minimum interval between reloads that failed logins trigger.
const freshUsersEvery = 50 * time.Millisecond

// freshUsers reloads the users, unless they come from a file or were just reloaded. It reports whether it did.
func (s *Server) freshUsers() bool {
	now := time.Now().UnixNano()
	last := s.usersFresh.Load()
	if s.opts.UsersFrom != "" || now >= last && now-last < int64(freshUsersEvery) || !s.usersFresh.CompareAndSwap(last, now) {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return s.loadUsers(ctx) == nil
}

// setUsers installs a new set of ACL users. If they come from an ACL file that omits the default user, the default user is disabled.
// Creating users with ACL SETUSER leaves it enabled, as in Valkey, because disabling it would lock out the administrator and every running
// client.
func (s *Server) setUsers(users []*acl.User) {
	before := s.users.All()
	s.users.Replace(users, s.opts.UsersFrom != "")
	s.usersRev.Add(1)
	changed := map[string]*acl.User{}
	for _, old := range before {
		if u := s.users.Get(old.Name); u == nil || u.Rules() != old.Rules() {
			changed[old.Name] = u
		}
	}
	if len(changed) > 0 {
		s.enforceOnIdle(changed)
	}
	if u := s.users.Default(); len(users) > 0 && u.Enabled && u.NoPassword {
		s.log.Warn("ACL users exist, but the default user needs no password; run ACL SETUSER default off once your clients authenticate")
	}
}

// enforceOnIdle applies ACL changes to connected clients without waiting for their next command. changed holds the modified users by name,
// with nil for a deleted one. It ends blocking commands that are now forbidden, and disconnects the clients of deleted users and the
// subscribers of forbidden channels.
func (s *Server) enforceOnIdle(changed map[string]*acl.User) {
	for _, c := range s.clients.list() {
		u, ok := changed[c.desc.userName()]
		if !ok {
			continue
		}
		if u == nil && !c.changesUsers.Load() {
			c.replies.Kill("user deleted")
		} else if u != nil && c.admission.loginRefuted(u) {
			c.replies.Kill("permission")
			u = nil
		}
		c.revoke(u)
		if u != nil && c.exceedsUpstream(u) {
			c.replies.Kill("permission")
		}
	}
	for _, c := range s.outdated(changed) {
		if !c.changesUsers.Load() {
			c.replies.Kill("permission")
		}
	}
}

// followUsers keeps the replicated users up to date until the server closes. It returns when clients
// can be accepted.
func (s *Server) followUsers() {
	if s.usersTable == nil {
		return
	}
	if s.host != nil {
		s.host.Persist(s.usersTable)
	}
	s.mu.Lock()
	if s.ctx.Err() == nil {
		s.wg.Go(func() {
			changed, end := s.backend.Watch(raft.WatchDocuments, usersTable)
			defer end()
			s.usersTable.Follow(s.ctx, changed)
		})
	}
	s.mu.Unlock()
	for began := time.Now(); s.ctx.Err() == nil; time.Sleep(2 * time.Millisecond) {
		switch rules, loaded := s.usersTable.Rules(); {
		case loaded:
			return
		case time.Since(began) > loadUsersTimeout,
			time.Since(began) > loadUsersAlone && rules.Credentials != nil && s.backend.Status().Health == raft.NoQuorum:
			s.log.Warn("no leader yet; using the last known ACL users")
			return
		}
	}
}

// errUsersFile returns the error for changing a user when the users come from a file.
func (s *Server) errUsersFile() string {
	return "ERR the users of this node come from the file " + s.opts.UsersFrom + ": change it on every node and run ACL LOAD"
}

// enforceUsers reloads the replicated ACL users on this node, and waits until the blocking commands that the new rules forbid have ended.
func (s *Server) enforceUsers(ctx context.Context) error {
	if s.opts.UsersFrom == "" {
		if err := s.loadUsers(ctx); err != nil {
			return err
		}
	}
	s.awaitRevoked(ctx)
	return nil
}

// serveReloadUsers reloads and enforces the ACL users when another node reports a change.
func (s *Server) serveReloadUsers([][]byte) []peers.Item {
	ctx, cancel := context.WithTimeout(s.ctx, peers.Timeout)
	defer cancel()
	_ = s.enforceUsers(ctx) // on failure, the watch on the users tries again
	return nil
}

// announceUsers has the other nodes load the ACL users, and end the blocking commands that those forbid.
func announceUsers(ctx context.Context, b UserDocuments, revokes bool) {
	var distributed sync.WaitGroup
	defer distributed.Wait()
	distributed.Go(func() { access.Distribute(ctx, b, usersTable, revokes) })
	if others, ok := b.(peers.Transport); ok {
		_, _ = (&peers.Group{Transport: others}).Others(peers.ReloadUsers) // cannot fail: the request has no arguments
	}
}

// UserDocuments is the part of a node that stores users. *raft.Node implements it.
type UserDocuments interface {
	Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	Query(ctx context.Context, q proto.Query) (proto.Answer, error)
}

// userChange computes a user's new state. It may call stored to get the current one.
type userChange func(stored func() (*acl.User, error)) (*acl.User, error)

// changeUser applies change to a stored user, retrying on a concurrent update, and returns the result.
func changeUser(ctx context.Context, b UserDocuments, name string, change userChange) (*acl.User, error) {
	for attempt := 0; ; attempt++ {
		stored, err := query.Read(ctx, b, query.Document{Table: usersTable, Key: name})
		if err != nil {
			return nil, err
		}
		doc := proto.Document{Table: usersTable, Key: name, IfAbsent: true}
		if stored != nil {
			doc.IfAbsent, doc.IfRevision = false, stored.Revision
		}
		next, err := change(func() (*acl.User, error) {
			switch {
			case stored != nil:
				u, err := acl.NewUser(name).Set(strings.Fields(string(stored.Value))...)
				if err != nil {
					err = fmt.Errorf("the user's stored rules are invalid; begin with reset to replace them: %w", err)
				}
				return u, err
			case name == acl.DefaultName:
				return acl.Open(), nil
			}
			return acl.NewUser(name), nil
		})
		if err != nil {
			return nil, errs.New(errs.InvalidBody, "%s", err.Error())
		}
		doc.Value = []byte(next.Rules())
		reply, err := b.Propose(ctx, raft.Proposal{Command: doc.AppendTo(nil)})
		switch {
		case err != nil:
			return nil, err
		case reply.Code == errs.Conflict && attempt < 10:
			continue
		case reply.Code == errs.MessageTooLarge:
			return nil, errs.New(reply.Code, "the rules of a user may have at most %d bytes", limits.DocumentBytesMax)
		case reply.Code != errs.OK:
			return nil, errs.Of(reply.Code)
		}
		revokes := name == acl.DefaultName // it is open until it is stored
		if stored != nil {
			revokes = !bytes.Equal(stored.Value, doc.Value)
		}
		announceUsers(ctx, b, revokes)
		return next, nil
	}
}

// deleteUser reports whether the user existed. The caller must then call announceUsers.
func deleteUser(ctx context.Context, b UserDocuments, name string) (bool, error) {
	doc := proto.Document{Table: usersTable, Key: name, Delete: true}
	reply, err := b.Propose(ctx, raft.Proposal{Command: doc.AppendTo(nil)})
	switch {
	case err != nil:
		return false, err
	case reply.Code == errs.NotFound:
		return false, nil
	case reply.Code != errs.OK:
		return false, errs.Of(reply.Code)
	}
	return true, nil
}

// LoadUsersFile reads a file of users for Options.Users.
func LoadUsersFile(name string) ([]*acl.User, error) {
	text, err := userfile.Read(name)
	if err != nil {
		return nil, err
	}
	for i, line := range strings.Split(string(text), "\n") {
		if variable := userfile.Variable(line); variable != "" && !strings.HasPrefix(strings.TrimSpace(line), "#") {
			return nil, fmt.Errorf("%s: line %d: variables are not expanded; write the value of %s, or for a password # and its SHA-256", name, i+1, variable)
		}
	}
	users, err := acl.Parse(bytes.NewReader(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return users, nil
}
