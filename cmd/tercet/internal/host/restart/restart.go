// Package restart restarts a host's node without costing the cluster its quorum, and waits until it is in sync again.
//
// It asks the nodes only for /readyz?insync, which every release answers without a token. It takes no lock, so two hosts
// that check at the same moment can both restart.
package restart

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/systemd"
	"tercet.dev/tercet/cmd/tercet/internal/readiness"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/memberfile"
)

const (
	pollInterval = 250 * time.Millisecond
	noteInterval = 5 * time.Second
	// A crash's cause is followed by the stacks of all goroutines, so far more lines are read than shown.
	logLinesRead, logLinesShown = 20_000, 12
)

const wayBack = "hint: leave the other nodes as they are. To go back, undo your change to the settings and run this again, " +
	"or install the earlier package:\n" +
	"  dpkg -x ./NEW.deb new && sudo apt install --allow-downgrades ./OLD.deb && sudo new/usr/bin/tercet restart"

// Service is the part of systemd.Service that a restart uses.
type Service interface {
	Status(context.Context) (systemd.Status, error)
	Restart(context.Context) error
	Log(ctx context.Context, invocation string, lines int) ([]string, error)
}

// A Node is the node of this host.
type Node struct {
	Service Service
	// Data is its data directory.
	Data   string
	Client *http.Client
	Note   func(format string, args ...any)
}

// Options are the flags of `tercet restart`.
type Options struct {
	// Force skips the checks of the other nodes and of the cluster's feature level.
	Force bool
	// Wait is how long the node may make no progress.
	Wait time.Duration
}

// Restart returns the node's name once it is in sync.
func (n *Node) Restart(ctx context.Context, o Options) (name string, _ error) {
	before, err := n.Service.Status(ctx)
	if err != nil {
		return "", err
	}
	if before.Exited { // a node that is still starting may already vote
		n.Note("this node is down, so the others are not checked")
	} else if !o.Force {
		if err := n.checkLevel(); err != nil {
			return "", cli.WithExit(cli.ExitPrecondition, fmt.Errorf("nothing was restarted: %w", err))
		}
		if err := n.checkOthers(ctx); err != nil {
			return "", cli.WithExit(cli.ExitPrecondition, fmt.Errorf("nothing was restarted: %w\nhint: run this again when "+
				"`tercet cluster status` shows all zones in sync; --force restarts now, which can stop the cluster until this node is back", err))
		}
	}
	if err := n.Service.Restart(ctx); err != nil {
		return "", err
	}
	n.Note("restarting the node")
	return n.await(ctx, before.Invocation, o.Wait)
}

// await follows the first start after the given one.
func (n *Node) await(ctx context.Context, previous string, wait time.Duration) (name string, _ error) {
	var invocation string
	var slowPolls int
	progress := make(steps)
	progressed, noted := time.Now(), time.Now()
	for {
		status, err := n.Service.Status(ctx)
		if err != nil {
			return "", err
		}
		if invocation == "" && status.Invocation != previous {
			invocation = status.Invocation
		}
		state := "the old process has not stopped"
		switch {
		case invocation == "":
		case status.Exited, status.Invocation != invocation:
			return "", fmt.Errorf("the node has exited after its restart:\n%s\n%s", n.log(ctx, invocation), wayBack)
		case !status.Active:
			state = "the node is starting"
			if read := status.ReadBytes >> 20; read > 0 {
				state += fmt.Sprintf(", and has read %d MiB", read)
			}
		default:
			self, _, err := memberfile.Read(n.Data) // again, since the node records a changed address only now
			if err == nil {
				err = readiness.InSync(ctx, n.Client, self.HTTP)
			}
			if err == nil {
				return self.Name(), nil
			}
			state = err.Error()
			if _, slow := errors.AsType[readiness.SlowDiskError](err); !slow {
				slowPolls = 0
			} else {
				slowPolls++
				if slowPolls == readiness.SlowPolls || time.Since(progressed) >= wait {
					return "", cli.WithExit(cli.ExitUnavailable, fmt.Errorf("the node has restarted and runs, but %w\nhint: check the volume "+
						"of %s. The node returns by itself once that is fast; until then, restart no other", err, n.Data))
				}
			}
		}
		if progress.advance(state) {
			progressed = time.Now()
		} else if time.Since(progressed) >= wait {
			return "", cli.WithExit(cli.ExitUnavailable, fmt.Errorf("the node has made no progress for %s, and keeps trying: %s\n%s\n%s",
				wait, state, n.log(ctx, status.Invocation), wayBack))
		}
		if time.Since(noted) >= noteInterval {
			n.Note("waiting: %s", state)
			noted = time.Now()
		}
		if !syncutil.Sleep(ctx, pollInterval) {
			return "", fmt.Errorf("the restart continues, and the node is not in sync yet: %w", context.Cause(ctx))
		}
	}
}

// steps is the set of states that a node has been in.
type steps map[string]bool

// incidental matches the numbers that change even for a node that is stuck: all but how much it has read, copied or replayed.
var incidental = regexp.MustCompile(`((?:has read|catching up:) [\d.]+)|[\d.]+`)

// advance records a state, and reports whether it is new. A node that starts its catch-up again makes no progress.
func (s steps) advance(state string) bool {
	step := incidental.ReplaceAllString(state, "$1")
	seen := s[step]
	s[step] = true
	return !seen
}

var crash = regexp.MustCompile(`^(panic|fatal error): `)

// log returns the start of a crash's report, or else the last lines.
func (n *Node) log(ctx context.Context, invocation string) string {
	lines, err := n.Service.Log(ctx, invocation, logLinesRead)
	if err != nil {
		return "  its log is not available: " + err.Error()
	}
	start := slices.IndexFunc(lines, crash.MatchString)
	if start < 0 {
		start = max(0, len(lines)-logLinesShown)
	}
	return "  " + strings.Join(lines[start:min(start+logLinesShown, len(lines))], "\n  ")
}
