package access

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"tercet.dev/tercet/internal/errs"
)

// credentials parses names with their revisions, such as "a1 b7".
func credentials(text string) Credentials {
	c := Credentials{}
	for word := range strings.FieldsSeq(text) {
		revision, _ := strconv.ParseUint(word[1:], 10, 64)
		c[word[:1]] = Credential{[]byte(word), revision}
	}
	return c
}

func TestTableKeepsTheLatestRules(t *testing.T) {
	// A step gives the table one state: saved, from the leader, or in the replica. "wait" ends the lease.
	type step struct {
		from        string
		index       uint64
		state, want string
	}
	for name, steps := range map[string][]step{
		"the replica lacks the first token": {{"saved", 5, "a5", "a5"}, {"replica", 4, "", "a5"}},
		"the replica lacks a revocation":    {{"saved", 5, "a1", "a1"}, {"replica", 6, "a1 b5", "a1"}},
		"the file is behind":                {{"saved", 5, "a1 b5", "a1 b5"}, {"replica", 9, "a7 c8", "a7 c8"}},
		"a recovery shortened the log": {
			{"saved", 9, "b9", "b9"}, {"leader", 0, "a1", "a1"}, {"wait", 0, "", "a1"}, {"replica", 3, "a1 c3", "a1 c3"}},
		"only the replica has a revocation": {{"leader", 0, "a1 b2 c3", "a1 b2 c3"}, {"replica", 5, "a1 b4", "a1 b4"}},
		"the leader's response is late":     {{"replica", 5, "a4", "a4"}, {"leader", 0, "a1 b2", "a4"}},
		"the replica replays a revoked token": {
			{"leader", 0, "a1 b5", "a1 b5"}, {"leader", 0, "a1", "a1"}, {"wait", 0, "", "a1"}, {"replica", 5, "a1 b5", "a1"}},
		"the replica adds nothing during a lease": {{"leader", 0, "", ""}, {"replica", 5, "a5", ""}, {"wait", 0, "", "a5"}},
		"a joining node knows nothing":            {{"joining", 3, "", "z0"}, {"joining", 5, "a5", "a5"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var mu sync.Mutex
			var replica Replica
			type leaderKey struct{}
			inForce, applied := credentials("z0"), make(chan struct{})
			table := NewTable(Source{
				Leader: func(ctx context.Context) (Credentials, error) {
					if c, ok := ctx.Value(leaderKey{}).(Credentials); ok {
						return c, nil
					}
					return nil, errs.Of(errs.NoLeader)
				},
				Replica: func() (Replica, error) { mu.Lock(); defer mu.Unlock(); return replica, nil },
				Install: func(c Credentials, _ bool) { mu.Lock(); defer mu.Unlock(); inForce = c },
			})
			go table.Follow(t.Context(), applied)
			synctest.Wait()
			for i, s := range steps {
				switch state := credentials(s.state); s.from {
				case "saved":
					table.Restore(Rules{s.index, state})
				case "leader":
					table.Reload(context.WithValue(t.Context(), leaderKey{}, state))
				case "wait":
					time.Sleep(MaxAge)
				default:
					replica = Replica{s.index, state, s.from == "joining"}
					applied <- struct{}{}
				}
				synctest.Wait()
				mu.Lock()
				if !inForce.Equal(credentials(s.want)) {
					t.Errorf("%s, step %d: %v, want %s", name, i, inForce, s.want)
				}
				mu.Unlock()
			}
		})
	}
}
