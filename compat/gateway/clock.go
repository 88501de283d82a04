package gateway

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway/internal/tuple"
)

// clock follows the upstream's clock, on which all gateways measure leases, delays and retention.
type clock struct {
	// inScripts is set if scripts may call TIME, which ElastiCache Serverless refuses.
	inScripts bool
	syncing   sync.Mutex
	offset    atomic.Int64 // the upstream's clock minus this process's, in microseconds
}

// now estimates the upstream's time in Unix milliseconds.
func (c *clock) now() int64 { return (time.Now().UnixMicro() + c.offset.Load()) / 1000 }

// arg returns the argument of lua/clock.lua. Each attempt needs a new one.
func (c *clock) arg() string {
	if c.inScripts {
		return ""
	}
	return itoa(c.now())
}

// sync corrects the offset. The server read its clock between the request and the reply. The offset changes only as far as it
// contradicts that, so a slow reply does not move it.
func (c *clock) sync(ctx context.Context, client valkey.Client) error {
	c.syncing.Lock()
	defer c.syncing.Unlock()
	return anyServer(client, func(client valkey.Client) error {
		var seconds, micros int64
		sent := time.Now().UnixMicro()
		if err := tuple.Of(client.Do(ctx, client.B().Time().Build()).ToArray()).Scan("TIME", &seconds, &micros); err != nil {
			return err
		}
		read := seconds*1e6 + micros
		c.offset.Store(min(max(c.offset.Load(), read-time.Now().UnixMicro()), read-sent))
		return nil
	})
}

// syncClock follows drift, and a failover to a server with another clock.
func (g *Gateway) syncClock(ctx context.Context) error {
	return g.up.current.Load().use(func(c valkey.Client) error { return g.clock.sync(ctx, c) })
}
