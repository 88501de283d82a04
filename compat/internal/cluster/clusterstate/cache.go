// Package clusterstate caches what parsing a command needs to know of the cluster: its feature level
// and its encoder of message IDs.
package clusterstate

import (
	"bytes"
	"fmt"
	"sync/atomic"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
)

// Backend is the node that a Cache asks.
type Backend interface {
	Secret() []byte
	Status() raft.Status
}

// Cache is safe for concurrent use.
type Cache struct {
	backend Backend
	level   atomic.Uint32 // a feature level that the cluster is known to have reached
	sealed  atomic.Pointer[sealed]
}

// New returns an empty cache.
func New(backend Backend) *Cache { return &Cache{backend: backend} }

// NeedLevel returns the error reply for the command name if the cluster has not reached a feature level, and "" otherwise.
func (c *Cache) NeedLevel(name string, level uint32) string {
	if level <= feature.Oldest || level <= c.level.Load() {
		return ""
	}
	have := c.backend.Status().Level
	if have < level {
		return fmt.Sprintf("ERR '%s' needs feature level %d: upgrade all nodes, then run tercet cluster finalize", name, level)
	}
	c.level.Store(have)
	return ""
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
