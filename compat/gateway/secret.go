package gateway

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/valkey-io/valkey-go"
)

// secretKey holds the secret that signs receipts and message IDs. All gateways of an upstream share it.
const secretKey = "tercet:gateway:secret"

// secretBytes is the size of a secret: its creation time in ms on the upstream's clock, then 256 random bits.
const secretBytes = 8 + 32

// secretEvery is how often a gateway compares its secret with the upstream's. After the upstream loses the key, a newly started gateway may
// reject older receipts for this long.
const secretEvery = time.Second

// Secret implements server.Backend.
func (g *Gateway) Secret() []byte { return *g.secret.Load() }

// openSecret loads the upstream's secret, creating it if there is none.
func (g *Gateway) openSecret(ctx context.Context) error {
	fresh := make([]byte, secretBytes)
	binary.BigEndian.PutUint64(fresh, uint64(g.clock.now()))
	rand.Read(fresh[8:])
	var secret string
	err := g.up.call(ctx, true, func(c valkey.Client) (err error) {
		if secret, err = c.Do(ctx, c.B().Get().Key(secretKey).Build()).ToString(); valkey.IsValkeyNil(err) {
			secret, err = scriptSecret.Exec(ctx, c, []string{secretKey}, []string{valkey.BinaryString(fresh)}).ToString()
		}
		return err
	})
	switch {
	case err != nil:
		return fmt.Errorf("cannot store the receipt secret under key %s: %w", secretKey, err)
	case len(secret) != secretBytes:
		return fmt.Errorf("key %s of the upstream does not hold a gateway's secret of %d bytes", secretKey, secretBytes)
	}
	held := []byte(secret)
	g.secret.Store(&held)
	return nil
}

// keepSecret periodically restores a lost secret and measures the upstream's clock offset, until the gateway is closed.
func (g *Gateway) keepSecret() {
	g.every(secretEvery, func(ctx context.Context) error {
		_ = g.syncClock(ctx) // the previous offset stays in use
		return g.agreeOnSecret(ctx)
	}, "cannot check the receipt secret", secretKey)
}

// agreeOnSecret compares this gateway's key for signing receipts with the one stored on the upstream server, and restores the stored one if
// it is missing. If they differ, the older key replaces the newer, here or on the server.
func (g *Gateway) agreeOnSecret(ctx context.Context) error {
	own := valkey.BinaryString(g.Secret())
	held := ""
	err := g.up.call(ctx, true, func(c valkey.Client) error {
		var err error
		held, err = c.Do(ctx, c.B().Get().Key(secretKey).Build()).ToString()
		if err == nil && held == own {
			return nil
		}
		if err != nil && !valkey.IsValkeyNil(err) {
			return err
		}
		held, err = scriptSecret.Exec(ctx, c, []string{secretKey}, []string{own}).ToString()
		return err
	})
	if err != nil {
		return err
	}
	if held != own {
		secret := []byte(held)
		g.secret.Store(&secret)
		g.log.Warn("adopted an older receipt secret: recently issued receipt handles will be refused", "key", secretKey)
	}
	return nil
}
