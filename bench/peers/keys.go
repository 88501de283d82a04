package main

import (
	"context"
	"crypto/tls"
	"errors"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"tercet.dev/tercet/bench"
)

// The commands of a key workload.
const (
	keysLoad = "MSET" // one MSET of new keys per request
	keysSet  = "SET"  // a pipeline of SETs; keyDriver writes new keys, and keyspaceDriver overwrites random ones
	keysGet  = "GET"  // a pipeline of GETs of random existing keys
)

// keyDriver writes and reads Valkey string keys with go-redis. Each key counts as a message.
type keyDriver struct {
	ctx           context.Context
	addr, command string
	tls           *tls.Config
	// batch is the number of keys in a request, and size the length of a value.
	batch, size int
	// written is the number of keys that writers have claimed. The keys are numbered from 0.
	written *atomic.Int64
}

// Publisher implements bench.Driver.
func (d *keyDriver) Publisher(int) (bench.Publisher, error) {
	client, err := dialGoRedis(d.ctx, d.addr, d.tls)
	if err != nil {
		return nil, err
	}
	return &keyClient{Client: client, d: d, random: newRandom(), values: make([]byte, d.batch*d.size)}, nil
}

// newRandom returns a source of incompressible values for one client.
func newRandom() *rand.ChaCha8 {
	var seed [32]byte
	copy(seed[:], strconv.FormatUint(rand.Uint64(), 10))
	return rand.NewChaCha8(seed)
}

// Consumer implements bench.Driver.
func (d *keyDriver) Consumer(int, func([]byte)) (bench.Consumer, error) {
	return nil, errors.New("a key workload has no consumer groups")
}

type keyClient struct {
	*goredis.Client
	d      *keyDriver
	random *rand.ChaCha8
	values []byte
	// pairs holds the keys and values of the next write. A failed write leaves them, so that the keys have no gaps.
	pairs []any
}

const keyPrefix = "key:"

func keyName(n int64) string { return keyPrefix + strconv.FormatInt(n, 10) }

// Publish implements bench.Publisher. A GET of a missing key is a failure.
func (c *keyClient) Publish(ctx context.Context, _ time.Time) (bench.Ack, error) {
	pipe := c.Pipeline()
	switch c.d.command {
	case keysLoad:
		pipe.MSet(ctx, c.newPairs()...)
	case keysSet:
		for pairs := c.newPairs(); len(pairs) > 0; pairs = pairs[2:] {
			pipe.Set(ctx, pairs[0].(string), pairs[1], 0)
		}
	case keysGet:
		for range c.d.batch {
			pipe.Get(ctx, keyName(rand.Int64N(c.d.written.Load())))
		}
	}
	if _, err := pipe.Exec(ctx); err != nil {
		return bench.Ack{}, err
	}
	c.pairs = c.pairs[:0]
	return bench.Ack{Messages: c.d.batch, Zones: -1}, nil
}

// newPairs returns a batch of unwritten keys, each followed by its incompressible value.
func (c *keyClient) newPairs() []any {
	if d := c.d; len(c.pairs) == 0 {
		_, _ = c.random.Read(c.values) // never fails
		first := d.written.Add(int64(d.batch)) - int64(d.batch)
		for i := range d.batch {
			c.pairs = append(c.pairs, keyName(first+int64(i)), c.values[i*d.size:(i+1)*d.size])
		}
	}
	return c.pairs
}
