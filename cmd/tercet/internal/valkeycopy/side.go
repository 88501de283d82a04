package valkeycopy

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway"
	"tercet.dev/tercet/internal/syncutil"
)

// side is one database of the source or the destination.
type side struct {
	name     string
	database int
	target   gateway.Target
	upstream *gateway.Upstream
	// window learns the sizes of the side's keys. The source's limits a pass.
	window *window
	// tercet is set for a Tercet cluster, and cluster for any server in cluster mode.
	tercet, cluster bool
	// These are set once the server has turned out to lack PEXPIRETIME (Redis 6) or HPEXPIRETIME (before Valkey 9).
	noExpireTime, noFieldExpiry atomic.Bool
}

func connect(ctx context.Context, name string, target gateway.Target) (*side, error) {
	target.Bulk = true
	upstream, err := gateway.Connect(target, hclog.NewNullLogger())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	s := &side{name: name, database: target.Database, target: target, upstream: upstream, window: newWindow()}
	err = s.use(func(c valkey.Client) error {
		// HELLO needs no permission, unlike INFO.
		s.cluster = c.Mode() == valkey.ClientModeCluster
		if !s.cluster {
			hello, err := c.Do(ctx, c.B().Hello().Build()).AsMap()
			if err != nil && !isRefusal(err) {
				return err
			}
			s.cluster = info(hello).text("mode") == "cluster"
		}
		err := c.Do(ctx, c.B().Arbitrary("TERCET", "HELP").Build()).Error()
		// Other servers do not know the command, whatever the user's permissions.
		s.tercet = err == nil || refusedWith(err, "NOPERM")
		if isRefusal(err) {
			return nil
		}
		return err
	})
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *side) close() { s.upstream.Close() }

// use runs f with the client, which is replaced after a failover.
func (s *side) use(f func(valkey.Client) error) error {
	if err := s.upstream.Use(f); err != nil {
		return fmt.Errorf("%s: %w", s.name, err)
	}
	return nil
}

// command is a command on one key, which goes between name and args.
type command struct {
	name string
	args []string
}

// replyTimeout bounds the wait for a pipeline's replies.
const replyTimeout = 30 * time.Second

// pipeline runs commands on one key in order. It fails if any of them does.
func (s *side) pipeline(ctx context.Context, key string, commands ...command) (replies []valkey.ValkeyMessage, err error) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	err = s.use(func(c valkey.Client) error {
		built := make([]valkey.Completed, len(commands))
		for i, command := range commands {
			built[i] = c.B().Arbitrary(strings.Fields(command.name)...).Keys(key).Args(command.args...).Build()
		}
		for _, result := range c.DoMulti(ctx, built...) {
			reply, err := result.ToMessage()
			if err != nil && !valkey.IsValkeyNil(err) {
				return err
			}
			replies = append(replies, reply)
		}
		return nil
	})
	return replies, err
}

func (s *side) do(ctx context.Context, key, name string, args ...string) valkey.ValkeyResult {
	replies, err := s.pipeline(ctx, key, command{name, args})
	if err != nil {
		return valkey.NewErrorResult(err)
	}
	return valkey.NewResult(replies[0], nil)
}

func (s *side) exists(ctx context.Context, key string) (bool, error) {
	return s.do(ctx, key, "EXISTS").AsBool()
}

func isRefusal(err error) bool {
	_, ok := errors.AsType[*valkey.ValkeyError](err)
	return ok
}

// refusedWith reports whether err is a server's reply that begins with one of the prefixes. The client has removed "ERR ".
func refusedWith(err error, prefixes ...string) bool {
	if reply, ok := errors.AsType[*valkey.ValkeyError](err); ok {
		for _, prefix := range prefixes {
			if strings.HasPrefix(reply.Error(), prefix) {
				return true
			}
		}
	}
	return false
}

func isUnknownCommand(err error) bool { return refusedWith(err, "unknown command") }

// Unavailable reports whether err may pass by itself, as after a failover.
func Unavailable(err error) bool {
	return gateway.Unreachable(err) || errors.Is(err, valkey.ErrNoSlot) || errors.Is(err, errUncovered) ||
		refusedWith(err, "READONLY", "LOADING", "MASTERDOWN", "CLUSTERDOWN",
			"TRYAGAIN", "NOREPLICAS", "MOVED", "ASK", "BUSY ", "outcome unknown", "max number of clients")
}

// endsRun reports whether an error would recur for the other keys.
func endsRun(err error) bool {
	return Unavailable(err) || errors.Is(err, context.Canceled) || refusedWith(err, "NOPERM", "NOAUTH", "WRONGPASS", "OOM", "MISCONF")
}

// noSuchDatabase reports whether a connection failed at SELECT. Servers word that in many ways.
func noSuchDatabase(err error) bool { return isRefusal(err) && !endsRun(err) }

// patience is how long a side may be unavailable.
const patience = time.Minute

// exhausted marks an error that an inner retry has given up on.
type exhausted struct{ error }

func (e exhausted) Unwrap() error { return e.error }

// retry repeats f while a side is unavailable.
func retry(ctx context.Context, f func() error) error {
	var deadline time.Time
	for delay := 50 * time.Millisecond; ; delay = min(2*delay, time.Second) {
		err := f()
		if _, final := errors.AsType[exhausted](err); final || !Unavailable(err) {
			return err
		}
		if deadline.IsZero() {
			deadline = time.Now().Add(patience)
		} else if time.Now().After(deadline) {
			return exhausted{err}
		}
		if !syncutil.Sleep(ctx, delay) {
			return ctx.Err()
		}
	}
}
