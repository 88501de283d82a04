package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

const (
	// silenceTimeout is longer than the members take to notice that a host is down.
	silenceTimeout = 5 * time.Second
	silencePoll    = 250 * time.Millisecond
)

// ErrRunning is the error of AwaitDown for a member that runs.
var ErrRunning = errors.New("is running, so nothing was changed")

// AwaitDown fails unless a node is down or no member, so that a mistyped or repeated command removes no healthy member.
func AwaitDown(ctx context.Context, client *api.Client, id string) (isMember bool, _ error) {
	for start := time.Now(); ; {
		status, err := client.ClusterFromQuorum(ctx)
		i := slices.IndexFunc(status.Nodes, func(n wire.ClusterNode) bool { return n.ID == id })
		if err != nil || i < 0 || status.Nodes[i].Unreachable {
			return i >= 0, err
		}
		if time.Since(start) > silenceTimeout || !syncutil.Sleep(ctx, silencePoll) {
			return true, WithExit(ExitPrecondition, fmt.Errorf("%s %w", id, ErrRunning))
		}
	}
}
