// Package clusterstate caches what parsing a command needs to know of the cluster: its feature level
// and its encoder of message IDs.
package clusterstate

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
)

// Backend is the node that a Cache asks.
type Backend interface {
	Query(ctx context.Context, q proto.Query) (proto.Answer, error)
	Secret() []byte
	Status() raft.Status
}

// Cache is safe for concurrent use.
type Cache struct {
	backend Backend
	timeout time.Duration
	level   atomic.Uint32 // a feature level that the cluster is known to have reached
	sealed  atomic.Pointer[sealed]
}

// New returns a cache whose queries have the given timeout.
func New(backend Backend, timeout time.Duration) *Cache {
	return &Cache{backend: backend, timeout: timeout}
}

// NeedLevel returns the error reply for the command name if the cluster has not reached the given feature level, and "" otherwise.
func (c *Cache) NeedLevel(name string, level uint32) string {
	switch ok, err := c.HasLevel(level); {
	case err != nil:
		return render.ErrorText(err)
	case !ok:
		return LevelError(name, level)
	}
	return ""
}

// LevelError returns the error reply for a command that needs a higher feature level.
func LevelError(name string, level uint32) string {
	return fmt.Sprintf("ERR '%s' needs feature level %d: upgrade all nodes, then run tercet cluster finalize", name, level)
}

// Reached reports whether this node knows that the cluster has a feature level. It asks no other.
func (c *Cache) Reached(level uint32) bool {
	if c.level.Load() < level && c.backend.Status().Level >= level {
		c.level.Store(level)
	}
	return c.level.Load() >= level
}

// HasLevel reports whether the cluster has reached a feature level.
func (c *Cache) HasLevel(level uint32) (bool, error) {
	if c.level.Load() >= level {
		return true, nil
	}
	if c.backend.Status().Level < level {
		// This node's copy of the feature level may be out of date, so probe the leader: send it a command that this level adds, without
		// arguments. A leader at that level rejects the missing arguments. A leader below it replies "unsupported" or, if its release has
		// no QueryCall, "topic not found".
		probe := kv.Probe(level)
		if probe == "" {
			return false, nil
		}
		ctx, cancel := context.WithTimeout(context.Background(), c.timeout)
		defer cancel()
		_, err := c.backend.Query(ctx, proto.Query{Kind: proto.QueryCall, Stream: &proto.StreamQuery{Keys: []string{probe}}})
		switch errs.CodeOf(err) {
		case errs.OK, errs.BadRequest:
		case errs.Unsupported, errs.TopicNotFound:
			return false, nil
		default:
			return false, err
		}
	}
	c.level.Store(level)
	return true, nil
}

// RefuseMessage returns the error for a message that is too large, or "".
func (c *Cache) RefuseMessage(channel, message []byte) string {
	switch {
	case len(channel)+len(message) <= limits.BroadcastBytesMax:
		return ""
	case len(channel) > limits.BroadcastBytesMax || len(message) > limits.LargeValueBytesMax:
		return fmt.Sprintf("ERR a message may have at most %d MiB, and a channel name %d MiB",
			limits.LargeValueBytesMax>>20, limits.BroadcastBytesMax>>20)
	}
	return c.NeedLevel("publish above 4 MiB", feature.Level5)
}

// sealed caches the encoder of message IDs, with the cluster secret that it was made from.
type sealed struct {
	secret []byte
	sealer *proto.Sealer
}

// Sealer returns the encoder for message IDs, the same as HTTP uses, or an error text.
func (c *Cache) Sealer() (*proto.Sealer, string) {
	secret := c.backend.Secret()
	if k := c.sealed.Load(); k != nil && bytes.Equal(k.secret, secret) {
		return k.sealer, ""
	}
	if len(secret) == 0 {
		return nil, "CLUSTERDOWN The cluster is down: this node has not joined its cluster yet, nothing was done"
	}
	k := &sealed{secret: bytes.Clone(secret), sealer: proto.NewSealer(secret)}
	c.sealed.Store(k)
	return k.sealer, ""
}
